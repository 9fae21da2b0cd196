"""What this user may do on a cluster: its partitions, the accounts, the QOS, and their limits.

Conventions
-----------
* Every query is open to ordinary users, and all of them together take at most `PATIENCE` seconds.
* What we read chooses defaults and explains SLURM's refusals. It never refuses a job itself.
* The rules are those of https://slurm.schedmd.com/resource_limits.html.
"""

from __future__ import annotations

import getpass
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.commands import parse_minutes, parse_names
from emdiffuse.runtime.system import own_groups

GPU = "gres/gpu"
Scope = Literal["job", "node", "user", "account", "group", "minimum"]
Limits = Mapping[tuple[Scope, str], int]
"""Amounts by scope and resource. Besides SLURM's own resources, there are minutes, queued and running."""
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
NESTED_ACCOUNTS_SINCE = 23
"""The version of SLURM from which a partition that admits an account also admits those below it."""


class Nodes(NamedTuple):
    """Nodes of one kind, with the GPUs of each by type ("" if unnamed). A size of 0 is unknown."""

    cores: int
    megabytes: int
    gpus: Mapping[str, int]
    features: tuple[str, ...] | None = None


class Admission(NamedTuple):
    """The accounts or QOS that a partition allows (all, if none is listed), or else denies."""

    allowed: tuple[str, ...] = ()
    denied: tuple[str, ...] = ()

    def admits(self, names: Iterable[str]) -> bool:
        """Return whether something that goes by any of these names is admitted."""
        lower = {name.lower() for name in names}
        if self.allowed:
            return any(name.lower() in lower for name in self.allowed)
        return not any(name.lower() in lower for name in self.denied)


@dataclass(frozen=True)
class Partition:
    """A partition, whose time limit is None if there is none.

    One that `is_special` is hidden or reserved, so it is used only if the user names it.
    """

    name: str
    is_default: bool
    minutes: int | None
    nodes: tuple[Nodes, ...]
    accounts: Admission = field(default_factory=Admission)
    qualities: Admission = field(default_factory=Admission)
    groups: tuple[str, ...] = ()
    qos: str = ""
    max_nodes: int | None = None
    max_cores: int | None = None
    max_megabytes: int | None = None
    accepts_jobs: bool = True
    is_down: bool = False
    is_special: bool = False
    preempts: bool = False
    cancels_preempted: bool = False

    @property
    def gpu_models(self) -> list[str]:
        """The types of its GPUs."""
        return sorted({model for nodes in self.nodes for model in nodes.gpus})

    @property
    def features(self) -> list[str] | None:
        """The features of its nodes, which a constraint can name, if they are known."""
        if any(nodes.features is None for nodes in self.nodes):
            return None
        return sorted({feature for nodes in self.nodes for feature in nodes.features or ()})

    @property
    def cores_per_gpu(self) -> int | None:
        """The smallest ratio among its nodes with GPUs."""
        ratios = []
        for nodes in self.nodes:
            gpus = sum(nodes.gpus.values())
            if gpus and nodes.cores:
                ratios.append(max(nodes.cores // gpus, 1))
        return min(ratios, default=None)

    def largest(self, resource: str) -> int | None:
        """Return the most that one of its nodes has of a resource, if that is known."""
        if resource == "cpu":
            return _lowest([max(nodes.cores for nodes in self.nodes) or None, self.max_cores])
        if resource == "mem":
            return _lowest([max(nodes.megabytes for nodes in self.nodes) or None, self.max_megabytes])
        if resource == GPU:
            return max(sum(nodes.gpus.values()) for nodes in self.nodes)
        model = resource.removeprefix(f"{GPU}:")
        return max(nodes.gpus.get(model, 0) for nodes in self.nodes)


@dataclass(frozen=True)
class Quality:
    """A quality of service (QOS)."""

    limits: Limits = field(default_factory=dict)
    flags: tuple[str, ...] = ()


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
        return _lowest([self.partition.max_nodes, self.total("node")])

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
    qualities: Mapping[str, Quality] = field(default_factory=dict)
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
        if partition.groups and self.groups is not None and self.groups.isdisjoint(partition.groups):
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
        is_admitted = partition.accounts.admits(association.lineage or [association.account])
        if association.lineage and not is_admitted:
            return
        is_doubtful = not is_admitted or (bool(partition.groups) and self.groups is None)
        for name in self._qualities_of(association, qos):
            if name and not partition.qualities.admits([name]):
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
        of_partition = self._quality(partition.qos)
        if "OverPartQOS" in of_job.flags:
            return {**association.limits, **of_partition.limits, **of_job.limits}
        return {**association.limits, **of_job.limits, **of_partition.limits}

    def _quality(self, name: str) -> Quality:
        return self.qualities.get(name.lower(), Quality())


def ask_site(cluster: str = "") -> Site:
    """Ask SLURM about this machine's cluster, or about another one of the site."""
    inquiry = _Inquiry(cluster)
    partitions = parse_partitions(inquiry.ask("sinfo", "--all", "--noheader", "--exact", "-o", SINFO_FORMAT))
    if not partitions:
        return Site()
    details = parse_details(inquiry.ask("scontrol", "--all", "--oneliner", "show", "partition"))
    if details and not all(_agree(entry, details) for entry in partitions.values()):
        return Site(partitions)  # the two commands have answered for different clusters
    partitions = {name: with_details(entry, details.get(name, {})) for name, entry in partitions.items()}
    settings = commands.parse_settings(inquiry.ask("scontrol", "show", "config"))
    reservations = parse_reservations(inquiry.ask("scontrol", "--oneliner", "show", "reservation"))
    site = Site(partitions, settings, groups=own_groups(), reservations=reservations)
    if not (site.has_accounting and site.enforces("associations")):
        return site  # without accounting, sacctmgr would wait for a database
    listed = inquiry.ask_database(ASSOCIATION_COLUMNS, "user", getpass.getuser(), "withassoc")
    associations = parse_associations(listed, settings.get("ClusterName", ""))
    qualities = parse_qualities(inquiry.ask_database(QOS_COLUMNS, "qos"))
    return replace(site, associations=_with_lineages(associations, site, inquiry), qualities=qualities)


def ask_clusters() -> list[str]:
    """Return the names of all clusters of a site with accounting."""
    return _Inquiry("").ask_database(("Cluster",), "cluster").split()


class _Inquiry:
    """A series of queries that share their patience."""

    def __init__(self, cluster: str) -> None:
        self._cluster = cluster
        self._deadline = time.monotonic() + commands.PATIENCE

    def ask(self, *command: str) -> str:
        seconds = self._deadline - time.monotonic()
        if seconds <= 0:
            return ""
        return commands.output(*command, cluster=self._cluster, seconds=seconds) or ""

    def ask_database(self, columns: tuple[str, ...], *subject: str) -> str:
        return self.ask(
            "sacctmgr", "--noheader", "--parsable2", "show", *subject, f"format={','.join(columns)}"
        )


def parse_partitions(text: str) -> dict[str, Partition]:
    """Parse the lines of sinfo in `SINFO_FORMAT`; a partition with unlike nodes has several."""
    partitions: dict[str, Partition] = {}
    for line in text.splitlines():
        if line.count("|") < 2:  # it names a cluster
            continue
        label, limit, resources, cores, megabytes, features = (*line.strip().split("|"), "", "", "")[:6]
        name = label.removesuffix("*")
        nodes = Nodes(_size(cores), _size(megabytes), commands.parse_gpus(resources))
        if features:
            nodes = nodes._replace(features=parse_names(features))
        known = partitions.get(name, Partition(name, label.endswith("*"), parse_minutes(limit), ()))
        partitions[name] = replace(known, nodes=(*known.nodes, nodes))
    return partitions


def _size(text: str) -> int:
    """Read a size of nodes; ``32+`` stands for 32 or more."""
    number = text.removesuffix("+")
    return int(number) if number.isdecimal() else 0


def parse_details(text: str) -> dict[str, dict[str, str]]:
    """Parse the output of ``scontrol --oneliner show partition`` into records by name."""
    records = map(commands.parse_record, text.splitlines())
    return {record["PartitionName"]: record for record in records if "PartitionName" in record}


def parse_reservations(text: str) -> dict[str, str]:
    """Parse the output of ``scontrol --oneliner show reservation`` into the partition of each."""
    partitions = {}
    for record in map(commands.parse_record, text.splitlines()):
        if name := record.get("ReservationName"):
            partitions[name] = record.get("PartitionName", "").replace("(null)", "")
    return partitions


def _agree(partition: Partition, details: Mapping[str, Mapping[str, str]]) -> bool:
    if partition.name not in details:
        return False
    limit = details[partition.name].get("MaxTime")
    return limit is None or parse_minutes(limit) == partition.minutes


def with_details(partition: Partition, record: Mapping[str, str]) -> Partition:
    """Return a partition with what its record from scontrol adds."""

    def names(key: str) -> tuple[str, ...]:
        return parse_names(record.get(key, ""))

    state = record.get("State", "UP")
    preemption = set(names("PreemptMode"))
    max_nodes = [_size(record.get(key, "")) or None for key in ("MaxNodes", "TotalNodes")]
    return replace(
        partition,
        accounts=Admission(names("AllowAccounts"), names("DenyAccounts")),
        qualities=Admission(names("AllowQos"), names("DenyQos")),
        groups=names("AllowGroups"),
        qos="".join(names("QoS")),
        max_nodes=_lowest(max_nodes),
        max_cores=_size(record.get("MaxCPUsPerNode", "")) or None,
        max_megabytes=_size(record.get("MaxMemPerNode", "")) or None,
        accepts_jobs=state not in ("DRAIN", "INACTIVE") or bool(names("Alternate")),
        is_down=state != "UP",
        is_special="YES" in (record.get("Hidden"), record.get("RootOnly"), record.get("ReqResv")),
        preempts=not preemption.isdisjoint({"CANCEL", "REQUEUE"}),
        cancels_preempted="CANCEL" in preemption and record.get("GraceTime") == "0",
    )


def parse_associations(text: str, cluster: str) -> tuple[Association, ...]:
    """Parse the `ASSOCIATION_COLUMNS` of sacctmgr, which include the limits that a user inherits."""
    associations = []
    for row in commands.parse_table(text, ASSOCIATION_COLUMNS):
        if row["Cluster"] != cluster.lower():
            continue
        qualities = parse_names(row["QOS"])
        usual_qos = qualities[0] if len(qualities) == 1 else "normal"
        default_qos = row["DefaultQOS"] or usual_qos
        if default_qos not in qualities:  # sbatch then refuses a job that names none
            default_qos = ""
        associations.append(
            Association(
                account=row["Account"].lower(),
                is_default=row["Account"] == row["DefaultAccount"],
                partition=row["Partition"],
                qualities=qualities,
                default_qos=default_qos,
                limits=_parse_limits(row, ASSOCIATION_LIMITS),
            )
        )
    return tuple(associations)


def parse_qualities(text: str) -> dict[str, Quality]:
    """Parse the `QOS_COLUMNS` of sacctmgr."""
    qualities = {}
    for row in commands.parse_table(text, QOS_COLUMNS):
        flags = parse_names(row["Flags"])
        columns = QOS_LIMITS
        if "Relative" in flags:  # its cores, memory and GPUs are percentages, which we leave to SLURM
            columns = {name: (scope, resource) for name, (scope, resource) in columns.items() if resource}
        qualities[row["Name"]] = Quality(_parse_limits(row, columns), flags)
    return qualities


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


def _with_lineages(
    associations: tuple[Association, ...], site: Site, inquiry: _Inquiry
) -> tuple[Association, ...]:
    """Add the accounts above each one, where they decide which partitions admit it."""
    version = re.match(r"\d+", site.settings.get("SLURM_VERSION", ""))
    is_nested = version is not None and int(version[0]) >= NESTED_ACCOUNTS_SINCE
    is_restricted = any(partition.accounts != Admission() for partition in site.partitions.values())
    if not (is_nested and is_restricted):
        return tuple(replace(entry, lineage=(entry.account,)) for entry in associations)
    parents = _ask_parents({entry.account for entry in associations}, site, inquiry)
    return tuple(replace(entry, lineage=_lineage(entry.account, parents)) for entry in associations)


def _ask_parents(accounts: set[str], site: Site, inquiry: _Inquiry) -> dict[str, str]:
    """Return the parent of each account and of those above, level by level: the whole tree may be huge."""
    columns = ("Account", "ParentName")
    cluster = f"cluster={site.settings.get('ClusterName', '')}"
    parents: dict[str, str] = {}
    asked = {"root"}
    while accounts - asked:
        listed = inquiry.ask_database(
            columns, "assoc", cluster, f"account={','.join(sorted(accounts - asked))}"
        )
        rows = commands.parse_table(listed, columns)
        parents |= {row["Account"]: row["ParentName"] for row in rows if row["ParentName"]}
        asked |= accounts
        accounts = set(parents.values())
    return parents


def _lineage(account: str, parents: Mapping[str, str]) -> tuple[str, ...]:
    """Return an account and those above it, or nothing if the site hides some of them."""
    lineage = [account]
    while lineage[-1] != "root":
        parent = parents.get(lineage[-1])
        if parent is None or parent in lineage:
            return ()
        lineage.append(parent)
    return tuple(lineage)


def _lowest(bounds: Iterable[int | None]) -> int | None:
    return min((bound for bound in bounds if bound is not None), default=None)
