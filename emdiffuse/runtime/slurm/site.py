"""What this user may do on a cluster: its partitions, the accounts, the QOS, and their limits.

Conventions
-----------
* Every query is open to ordinary users, and all of them together take at most `PATIENCE` seconds.
* What we read chooses defaults and explains SLURM's refusals. It never refuses a job itself.
* The rules are those of https://slurm.schedmd.com/resource_limits.html.
"""

from __future__ import annotations

import getpass
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Literal, NamedTuple

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.commands import parse_minutes, parse_names
from emdiffuse.runtime.system import own_groups

GPU = "gres/gpu"
Scope = Literal["job", "node", "user", "account", "group", "minimum"]
Limits = Mapping[tuple[Scope, str], int]
"""Amounts by scope and resource. Besides SLURM's own resources, there are minutes, queued and running."""
Ask = Callable[..., str]
COMMON_LIMITS: dict[str, tuple[Scope, str]] = {
    "MaxWall": ("job", "minutes"),
    "MaxTRES": ("job", ""),
    "MaxTRESPerNode": ("node", ""),
    "GrpTRES": ("group", ""),
    "GrpJobs": ("group", "running"),
    "GrpSubmitJobs": ("group", "queued"),
}
"""Columns of sacctmgr, with their scope and resource. Those without a resource list several."""
ASSOCIATION_LIMITS: dict[str, tuple[Scope, str]] = {
    **COMMON_LIMITS,
    "MaxJobs": ("user", "running"),
    "MaxSubmitJobs": ("user", "queued"),
}
QOS_LIMITS: dict[str, tuple[Scope, str]] = {
    **COMMON_LIMITS,
    "MaxJobsPerUser": ("user", "running"),
    "MaxSubmitJobsPerUser": ("user", "queued"),
    "MaxSubmitJobsPerAccount": ("account", "queued"),
    "MaxTRESPerUser": ("user", ""),
    "MaxTRESPerAccount": ("account", ""),
    "MinTRES": ("minimum", ""),
}
ASSOCIATION_COLUMNS = (
    "Cluster", "Account", "DefaultAccount", "Partition", "QOS", "DefaultQOS", *ASSOCIATION_LIMITS,
)  # fmt: skip
SINFO_FORMAT = "%P|%l|%G|%c|%m|%f"
QOS_COLUMNS = ("Name", "Flags", *QOS_LIMITS)
NODE_LIMITS = {"cpu": "MaxCPUsPerNode", "mem": "MaxMemPerNode"}
NESTED_ACCOUNTS_SINCE = 23
"""The version of SLURM from which a partition that admits an account also admits those below it."""


@dataclass(frozen=True)
class Partition:
    """A partition, whose time limit is None if there is none.

    `nodes` has the resources of each kind of node, of which 0 cores or megabytes are unknown. A constraint
    can name their `features`. `record` is the partition as scontrol shows it.
    """

    name: str
    is_default: bool
    minutes: int | None
    nodes: tuple[Counter[str], ...] = ()
    features: tuple[str, ...] = ()
    record: Mapping[str, str] = field(default_factory=dict)

    @property
    def gpu_models(self) -> list[str]:
        """The types of its GPUs; "" stands for those without a name."""
        return sorted({name.partition(":")[2] for nodes in self.nodes for name in nodes if ":" in name})

    @property
    def cores_per_gpu(self) -> int | None:
        """The smallest ratio among its nodes with GPUs."""
        return _lowest(
            max(nodes["cpu"] // nodes[GPU], 1) for nodes in self.nodes if nodes[GPU] and nodes["cpu"]
        )

    @property
    def is_down(self) -> bool:
        """Whether it starts no jobs at present."""
        return self.record.get("State", "UP") != "UP"

    @property
    def accepts_jobs(self) -> bool:
        """Whether jobs can be submitted to it."""
        return self.record.get("State") not in ("DRAIN", "INACTIVE") or bool(self.names("Alternate"))

    @property
    def is_special(self) -> bool:
        """Whether it is hidden or reserved, and therefore used only if the user names it."""
        return "YES" in map(self.record.get, ("Hidden", "RootOnly", "ReqResv"))

    @property
    def preempts(self) -> bool:
        """Whether its jobs may be ended for others."""
        return not {"CANCEL", "REQUEUE"}.isdisjoint(self.names("PreemptMode"))

    @property
    def cancels_preempted(self) -> bool:
        """Whether such jobs have no time to requeue themselves."""
        return "CANCEL" in self.names("PreemptMode") and self.record.get("GraceTime") == "0"

    def names(self, key: str) -> tuple[str, ...]:
        """Return a list in its record."""
        return parse_names(self.record.get(key, ""))

    def size(self, key: str) -> int | None:
        """Return a number in its record, if it is limited."""
        return _size(self.record.get(key, "")) or None

    def admits(self, kind: Literal["Accounts", "Qos"], names: Collection[str]) -> bool:
        """Return whether something that goes by any of these names, in lower case, is admitted."""
        allowed = self.names(f"Allow{kind}")
        is_listed = any(name.lower() in names for name in allowed or self.names(f"Deny{kind}"))
        return is_listed == bool(allowed)

    def largest(self, resource: str) -> int | None:
        """Return the most that one of its nodes has of a resource, if that is known."""
        most = max(nodes[resource] for nodes in self.nodes)
        if resource in NODE_LIMITS:
            return _lowest([most or None, self.size(NODE_LIMITS[resource])])
        return most


class Qos(NamedTuple):
    """A quality of service."""

    limits: Limits
    flags: tuple[str, ...]


@dataclass(frozen=True)
class Association:
    """The user's right to charge an account, in one `partition` or in all.

    `lineage` has the names under which partitions admit the account, or none if they are unknown.
    """

    account: str
    is_default: bool = True
    partition: str = ""
    qualities: tuple[str, ...] = ()
    default_qos: str = ""
    limits: Limits = field(default_factory=dict)
    lineage: tuple[str, ...] = ()


@dataclass(frozen=True)
class Access:
    """A partition, an account and a QOS that the user may combine, with the limits and flags that apply.

    It `is_doubtful` if the partition is restricted, and it is unknown whether that concerns the user.
    """

    partition: Partition
    account: str
    qos: str
    has_default_qos: bool
    limits: Limits
    flags: tuple[str, ...]
    is_doubtful: bool

    @property
    def minutes(self) -> int | None:
        """The longest time of a job, if it is limited."""
        minutes = self.limits.get(("job", "minutes"))
        if minutes is not None and "PartitionTimeLimit" in self.flags:
            return minutes
        return _lowest([minutes, self.partition.minutes])

    @property
    def most_nodes(self) -> int | None:
        """The most nodes of a job, if they are limited."""
        if "PartitionMaxNodes" in self.flags:
            return self.total("node")
        return _lowest([*map(self.partition.size, ("MaxNodes", "TotalNodes")), self.total("node")])

    def most(self, resource: str, nodes: int = 1) -> int | None:
        """Return the most of a resource that a job gets on each of its nodes, if that is limited."""
        bounds = [self.partition.largest(resource), self.limits.get(("node", resource))]
        total = self.total(resource)
        if total is not None:
            bounds.append(total // nodes)
        return _lowest(bounds)

    def total(self, resource: str) -> int | None:
        """Return the limit on a resource, which no single job can exceed either."""
        scopes: tuple[Scope, ...] = ("job", "user", "account", "group")
        return _lowest(self.limits.get((scope, resource)) for scope in scopes)

    def least(self, resource: str) -> int:
        """Return the amount of a resource that each job must request."""
        return self.limits.get(("minimum", resource), 0)

    def suits(self, uses_gpu: bool) -> bool:
        """Return whether it is open to jobs with a GPU, or to those without."""
        return self.most(GPU) != 0 if uses_gpu else not self.least(GPU)


@dataclass(frozen=True)
class Site:
    """A cluster as this user finds it. Without `partitions` there is none, or it does not answer.

    `associations` is empty unless SLURM enforces them. `groups` are the user's own, and None for root.
    `reservations` has the partition of each, or "" if it is bound to none.
    """

    partitions: Mapping[str, Partition] = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)
    associations: tuple[Association, ...] = ()
    qualities: Mapping[str, Qos] = field(default_factory=dict)
    groups: frozenset[str] | None = None
    reservations: Mapping[str, str] = field(default_factory=dict)

    @property
    def has_accounting(self) -> bool:
        """Whether SLURM keeps a database of accounts and jobs."""
        return "slurmdbd" in self.settings.get("AccountingStorageType", "")

    @property
    def rewrites_jobs(self) -> bool:
        """Whether a script of the site may change a request."""
        return bool(parse_names(self.settings.get("JobSubmitPlugins", "")))

    @property
    def default_partition(self) -> str:
        """The partition of a job that names none, if there is one."""
        return next((name for name, partition in self.partitions.items() if partition.is_default), "")

    @property
    def default_account(self) -> str:
        """The account of a job that names none, if it is known."""
        return next((entry.account for entry in self.associations if entry.is_default), "")

    @property
    def accounts(self) -> list[str]:
        """The accounts that the user may charge somewhere."""
        return sorted({access.account for access in self.accesses() if access.account})

    def enforces(self, what: str) -> bool:
        """Return whether SLURM enforces its associations, its qos or its limits."""
        return what in parse_names(self.settings.get("AccountingStorageEnforce", ""))

    def accesses(self, partition: str = "", account: str = "", qos: str = "") -> list[Access]:
        """Return all that the user may combine with the given names. A partition's default QOS is first."""
        found: list[Access] = []
        for candidate in self.partitions.values():
            if partition in ("", candidate.name) and self._is_open(candidate):
                for association in self._associations_in(candidate, account.lower()):
                    found += self._accesses(candidate, association, qos.lower())
        return found

    def _is_open(self, partition: Partition) -> bool:
        groups = partition.names("AllowGroups")
        if groups and self.groups is not None and self.groups.isdisjoint(groups):
            return False
        return partition.accepts_jobs

    def _associations_in(self, partition: Partition, account: str) -> list[Association]:
        """Return an association for each account. That of the partition replaces the general one."""
        if not self.associations:
            return [Association(account)]
        by_account = {}
        for scope in ("", partition.name.lower()):
            for entry in self.associations:
                if entry.partition.lower() == scope and account in ("", entry.account):
                    by_account[entry.account] = entry
        return list(by_account.values())

    def _accesses(self, partition: Partition, association: Association, qos: str) -> Iterator[Access]:
        is_admitted = partition.admits("Accounts", association.lineage or [association.account])
        if association.lineage and not is_admitted:
            return
        is_doubtful = not is_admitted or (bool(partition.names("AllowGroups")) and self.groups is None)
        for name in self._qualities_of(association, qos):
            if name and not partition.admits("Qos", [name]):
                continue
            limits = self._limits(partition, association, name)
            flags = self._quality(name).flags
            is_default = name == association.default_qos
            access = Access(partition, association.account, name, is_default, limits, flags, is_doubtful)
            # Sites close an account or a QOS by allowing it no jobs or cores.
            if all(access.total(resource) != 0 for resource in ("queued", "running", "cpu")):
                yield access

    def _qualities_of(self, association: Association, wanted: str) -> list[str]:
        if not wanted:
            names = association.qualities or ("",)
            return sorted(names, key=lambda name: name != association.default_qos)
        is_checked = bool(association.qualities) and self.enforces("qos")
        if is_checked and wanted not in association.qualities:
            return []
        return [wanted]

    def _limits(self, partition: Partition, association: Association, qos: str) -> Limits:
        """Return the limits in force. Where one is defined several times, the order of precedence decides."""
        if not self.enforces("limits"):
            return {}
        of_job = self._quality(qos)
        of_partition = self._quality(partition.record.get("QoS", ""))
        if "OverPartQOS" in of_job.flags:
            return {**association.limits, **of_partition.limits, **of_job.limits}
        return {**association.limits, **of_job.limits, **of_partition.limits}

    def _quality(self, name: str) -> Qos:
        return self.qualities.get(name.lower(), Qos({}, ()))


def most_minutes(accesses: Iterable[Access]) -> int | None:
    """Return the time that all of some accesses allow a job, if it is limited."""
    return _lowest(access.minutes or None for access in accesses)


def ask_site(cluster: str = "") -> Site:
    """Ask SLURM about this machine's cluster, or about another one of the site."""
    ask = _inquiry(cluster)
    partitions = parse_partitions(ask("sinfo", "--all", "--noheader", "--exact", "-o", SINFO_FORMAT))
    if not partitions:
        return Site()
    records = parse_records(ask("scontrol", "--all", "--oneliner", "show", "partition"), "PartitionName")
    if records and not all(_agree(entry, records) for entry in partitions.values()):
        return Site(partitions)  # the two commands have answered for different clusters
    partitions = {name: replace(entry, record=records.get(name, {})) for name, entry in partitions.items()}
    settings = commands.parse_settings(ask("scontrol", "show", "config"))
    records = parse_records(ask("scontrol", "--oneliner", "show", "reservation"), "ReservationName")
    reservations = {
        name: "".join(parse_names(each.get("PartitionName", ""))) for name, each in records.items()
    }
    site = Site(partitions, settings, groups=own_groups(), reservations=reservations)
    if not (site.has_accounting and site.enforces("associations")):
        return site  # without accounting, sacctmgr would wait for a database

    rows = _ask_database(ask, ASSOCIATION_COLUMNS, "user", getpass.getuser(), "withassoc")
    own_rows = [row for row in rows if row["Cluster"] == settings.get("ClusterName", "").lower()]
    qualities = {row["Name"]: parse_qos(row) for row in _ask_database(ask, QOS_COLUMNS, "qos")}
    associations = tuple(
        parse_association(row, _lineage(row["Account"].lower(), site, ask)) for row in own_rows
    )
    return replace(site, associations=associations, qualities=qualities)


def ask_clusters() -> list[str]:
    """Return the names of all clusters of a site with accounting."""
    return [row["Cluster"] for row in _ask_database(_inquiry(""), ("Cluster",), "cluster")]


def _inquiry(cluster: str) -> Ask:
    """Return a function for a series of queries, which share their patience."""
    deadline = time.monotonic() + commands.PATIENCE

    @cache
    def ask(*command: str) -> str:
        seconds = deadline - time.monotonic()
        if seconds <= 0:
            return ""
        return commands.output(*command, cluster=cluster, seconds=seconds) or ""

    return ask


def _ask_database(ask: Ask, columns: tuple[str, ...], *subject: str) -> list[dict[str, str]]:
    text = ask("sacctmgr", "--noheader", "--parsable2", "show", *subject, f"format={','.join(columns)}")
    return commands.parse_table(text, columns)


def parse_partitions(text: str) -> dict[str, Partition]:
    """Parse the lines of sinfo in `SINFO_FORMAT`; a partition with unlike nodes has several."""
    partitions: dict[str, Partition] = {}
    for line in text.splitlines():
        if line.count("|") < 2:  # it names a cluster
            continue
        label, limit, resources, cores, megabytes, features = (*line.strip().split("|"), "", "", "")[:6]
        nodes = Counter(cpu=_size(cores), mem=_size(megabytes))
        for model, count in commands.parse_gpus(resources).items():
            nodes.update({GPU: count, f"{GPU}:{model}": count})
        name = label.removesuffix("*")
        known = partitions.get(name, Partition(name, label.endswith("*"), parse_minutes(limit)))
        partitions[name] = replace(
            known, nodes=(*known.nodes, nodes), features=known.features + parse_names(features)
        )
    return partitions


def _size(text: str) -> int:
    """Read a size of nodes; ``32+`` stands for 32 or more."""
    number = text.removesuffix("+")
    return int(number) if number.isdecimal() else 0


def parse_records(text: str, key: str) -> dict[str, dict[str, str]]:
    """Parse the output of ``scontrol --oneliner`` into records by the value of a key."""
    return {record[key]: record for record in map(commands.parse_record, text.splitlines()) if key in record}


def _agree(partition: Partition, details: Mapping[str, Mapping[str, str]]) -> bool:
    if partition.name not in details:
        return False
    limit = details[partition.name].get("MaxTime")
    return limit is None or parse_minutes(limit) == partition.minutes


def parse_association(row: Mapping[str, str], lineage: tuple[str, ...]) -> Association:
    """Parse the `ASSOCIATION_COLUMNS` of sacctmgr, which include the limits that a user inherits."""
    qualities = parse_names(row["QOS"])
    usual_qos = qualities[0] if len(qualities) == 1 else "normal"
    default_qos = row["DefaultQOS"] or usual_qos
    return Association(
        account=row["Account"].lower(),
        is_default=row["Account"] == row["DefaultAccount"],
        partition=row["Partition"],
        qualities=qualities,
        default_qos=default_qos if default_qos in qualities else "",  # sbatch refuses a job that names none
        limits=_parse_limits(row, ASSOCIATION_LIMITS),
        lineage=lineage,
    )


def parse_qos(row: Mapping[str, str]) -> Qos:
    """Parse the `QOS_COLUMNS` of sacctmgr."""
    flags = parse_names(row["Flags"])
    columns = QOS_LIMITS
    if "Relative" in flags:  # its cores, memory and GPUs are percentages, which we leave to SLURM
        columns = {name: (scope, resource) for name, (scope, resource) in columns.items() if resource}
    return Qos(_parse_limits(row, columns), flags)


def _parse_limits(row: Mapping[str, str], columns: Mapping[str, tuple[Scope, str]]) -> Limits:
    limits: dict[tuple[Scope, str], int] = {}
    for column, (scope, resource) in columns.items():
        text = row[column]
        if not resource:
            limits |= {(scope, name): amount for name, amount in commands.parse_amounts(text).items()}
        elif text.isdecimal():
            limits[scope, resource] = int(text)
        elif (minutes := parse_minutes(text)) is not None:
            limits[scope, resource] = minutes
    return limits


def _lineage(account: str, site: Site, ask: Ask) -> tuple[str, ...]:
    """Return an account, and those above it if they open partitions; nothing if the site hides any."""
    version = _size(site.settings.get("SLURM_VERSION", "").partition(".")[0])
    is_restricted = any(
        each.names("AllowAccounts") or each.names("DenyAccounts") for each in site.partitions.values()
    )
    lineage = [account]
    while version >= NESTED_ACCOUNTS_SINCE and is_restricted and account != "root":
        # The accounts are asked for one by one, as the whole tree may be huge.
        subject = ("assoc", f"cluster={site.settings['ClusterName']}", f"account={account}")
        rows = _ask_database(ask, ("Account", "ParentName"), *subject)
        parents = {row["ParentName"] for row in rows if row["Account"] == account} - {"", *lineage}
        if not parents:
            return ()
        account = parents.pop()
        lineage.append(account)
    return tuple(lineage)


def _lowest(bounds: Iterable[int | None]) -> int | None:
    return min((bound for bound in bounds if bound is not None), default=None)
