"""Read what this user may do on a cluster: its partitions, accounts and QOS, and their limits.

Conventions
-----------
* A *QOS* (quality of service, plural "qualities") is a named set of limits. An *association* is the user's
  right to charge an account. An *access* is a partition, an account and a QOS that the user may combine.
* Every query is open to ordinary users, and all of them together take at most `commands.TIMEOUT_SECONDS`
  seconds.
* The answers are used to choose defaults and to explain SLURM's refusals, but never to refuse a job.
* The rules are those of https://slurm.schedmd.com/resource_limits.html.
"""

import getpass
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Literal, NamedTuple

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.commands import parse_minutes, parse_names
from emdiffuse.runtime.system import user_groups

GPU_RESOURCE = "gres/gpu"
LimitScope = Literal["job", "node", "user", "account", "group", "minimum"]
Limits = Mapping[tuple[LimitScope, str], int]
"""Limits by scope and resource, such as ``{("job", "cpu"): 64}``.

A resource is one of SLURM's trackable resources (TRES), or "minutes", "queued" (jobs) or "running" (jobs).
All limits are upper bounds, except for those of the scope "minimum", which each job must request.
"""
Query = Callable[..., str]
COMMON_LIMITS: dict[str, tuple[LimitScope, str]] = {
    "MaxWall": ("job", "minutes"),
    "MaxTRES": ("job", ""),
    "MaxTRESPerNode": ("node", ""),
    "GrpTRES": ("group", ""),
    "GrpJobs": ("group", "running"),
    "GrpSubmitJobs": ("group", "queued"),
}
"""Columns of sacctmgr, with their scope and resource. Where the resource is "", the column lists several, as
in ``cpu=4,mem=8G``."""
ASSOCIATION_LIMITS: dict[str, tuple[LimitScope, str]] = {
    **COMMON_LIMITS,
    "MaxJobs": ("user", "running"),
    "MaxSubmitJobs": ("user", "queued"),
}
QOS_LIMITS: dict[str, tuple[LimitScope, str]] = {
    **COMMON_LIMITS,
    "MaxJobsPerUser": ("user", "running"),
    "MaxJobsPerAccount": ("account", "running"),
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
"""Columns of sinfo: partition, time limit, generic resources (GPUs), cores, memory and features."""
QOS_COLUMNS = ("Name", "Flags", *QOS_LIMITS)
NODE_LIMITS = {"cpu": "MaxCPUsPerNode", "mem": "MaxMemPerNode"}
"""The field of a partition that limits each of these resources on a node."""
NESTED_ACCOUNTS_VERSION = 23
"""The version of SLURM from which a partition that admits an account also admits those below it."""


@dataclass(frozen=True)
class Partition:
    """A SLURM partition.

    * minutes: its time limit, or None if it has none.
    * nodes: the resources of each kind of node, under "cpu", "mem", "gres/gpu" and "gres/gpu:MODEL", without
      those that it keeps for its system. 0 cores or megabytes mean that the amount is unknown.
    * features: the features of its nodes, which a constraint can name.
    * record: its fields as scontrol shows them.
    """

    name: str
    is_default: bool
    minutes: int | None
    nodes: tuple[Counter[str], ...] = ()
    features: tuple[str, ...] = ()
    record: Mapping[str, str] = field(default_factory=dict)

    @property
    def gpu_models(self) -> list[str]:
        """The types of its GPUs; "" denotes those without a name."""
        return sorted({name.partition(":")[2] for nodes in self.nodes for name in nodes if ":" in name})

    @property
    def cores_per_gpu(self) -> int | None:
        """The smallest number of cores per GPU among its nodes with GPUs."""
        return _tightest_limit(
            max(nodes["cpu"] // nodes[GPU_RESOURCE], 1)
            for nodes in self.nodes
            if nodes[GPU_RESOURCE] and nodes["cpu"]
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
        return any(self.record.get(key) == "YES" for key in ("Hidden", "RootOnly", "ReqResv"))

    @property
    def is_exclusive(self) -> bool:
        """Whether each job gets whole nodes. SLURM reports that under `Exclusive` from version 26.05."""
        is_listed = self.record.get("Exclusive") in ("NODE", "TOPO")
        return is_listed or self.record.get("OverSubscribe") == "EXCLUSIVE"

    @property
    def preempts(self) -> bool:
        """Whether its jobs may be preempted by other jobs."""
        return not {"CANCEL", "REQUEUE"}.isdisjoint(self.names("PreemptMode"))

    @property
    def cancels_preempted(self) -> bool:
        """Whether preempted jobs are cancelled without a grace period in which to requeue themselves."""
        return "CANCEL" in self.names("PreemptMode") and self.record.get("GraceTime") == "0"

    def names(self, key: str) -> tuple[str, ...]:
        """Return the comma-separated names in a field of its record."""
        return parse_names(self.record.get(key, ""))

    def size(self, key: str) -> int | None:
        """Return the limit in a field of its record, or None if there is none."""
        return _parse_size(self.record.get(key, "")) or None

    def admits(self, kind: Literal["Accounts", "Qos"], names: Collection[str]) -> bool:
        """Return whether it admits an account or QOS that is known by any of these lower-case names."""
        allowed = self.names(f"Allow{kind}")
        is_listed = any(name.lower() in names for name in allowed or self.names(f"Deny{kind}"))
        # If there is a list of allowed names, one must be on it; otherwise none may be on the list of denied.
        return is_listed == bool(allowed)

    def largest_per_node(self, resource: str) -> int | None:
        """Return the largest amount of a resource that one of its nodes offers, if that is known."""
        amount = max(nodes[resource] for nodes in self.nodes)
        if resource in NODE_LIMITS:
            return _tightest_limit([amount or None, self.size(NODE_LIMITS[resource])])
        return amount


class Qos(NamedTuple):
    """A quality of service."""

    limits: Limits
    flags: tuple[str, ...]


@dataclass(frozen=True)
class Association:
    """The user's right to charge an account.

    * is_default: whether this is the user's default account.
    * partition: the partition in which it applies; empty for all.
    * qualities: the names of the QOS that may be used with it.
    * lineage: the account and those of its parents through which partitions admit it; empty if unknown.
    """

    account: str
    is_default: bool = True
    partition: str = ""
    qualities: tuple[str, ...] = ()
    default_qos: str = ""
    limits: Limits = field(default_factory=dict)
    lineage: tuple[str, ...] = ()


@dataclass(frozen=True)
class PartitionAccess:
    """A partition, an account and a QOS that the user may combine, with the limits and flags that apply.

    * has_default_qos: whether `qos` is the one that a job gets if it names none.
    * flags: the flags of the QOS.
    * is_doubtful: whether the partition has a restriction that may or may not exclude the user.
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
        """The time limit of a job, if there is one."""
        minutes = self.limits.get(("job", "minutes"))
        if minutes is not None and "PartitionTimeLimit" in self.flags:
            return minutes
        return _tightest_limit([minutes, self.partition.minutes])

    @property
    def max_nodes(self) -> int | None:
        """The maximum number of nodes of a job, if there is one."""
        if "PartitionMaxNodes" in self.flags:
            return self.total("node")
        return _tightest_limit(
            [self.partition.size("MaxNodes"), self.partition.size("TotalNodes"), self.total("node")]
        )

    def max_per_node(self, resource: str, nodes: int = 1) -> int | None:
        """Return the maximum amount of a resource per node for a job on `nodes` nodes, if it is limited."""
        bounds = [self.partition.largest_per_node(resource), self.limits.get(("node", resource))]
        total = self.total(resource)
        if total is not None:
            bounds.append(total // nodes)
        return _tightest_limit(bounds)

    def total(self, resource: str) -> int | None:
        """Return the tightest limit on the total amount of a resource, which also binds a single job."""
        scopes: tuple[LimitScope, ...] = ("job", "user", "account", "group")
        return _tightest_limit(self.limits.get((scope, resource)) for scope in scopes)

    def concurrent_jobs(self, job: Mapping[str, int], is_exclusive: bool) -> int | None:
        """Return how many jobs the limits and the nodes allow at a time.

        * job: the amount of each resource that a job requests on its one node.
        * is_exclusive: whether a job gets the whole node, all of whose cores and GPUs then count.
        """
        kinds = [node for node in self.partition.nodes if node[GPU_RESOURCE] >= job.get(GPU_RESOURCE, 0)]
        per_node = max((_jobs_that_fit(job, node) or 0 for node in kinds), default=0)
        if is_exclusive and kinds:
            per_node = 1
            job = {**min(kinds, key=lambda node: node["cpu"]), "mem": job["mem"]}

        scopes: tuple[LimitScope, ...] = ("user", "account", "group")
        bounds = [self.total("running"), self.total("queued")]
        totals = [{"cpu": self.partition.size("TotalCPUs"), "node": self.partition.size("TotalNodes")}]
        totals += [{name: self.limits.get((scope, name)) for name in (*job, "node")} for scope in scopes]
        for total in totals:
            bounds += [_jobs_that_fit(job, total), per_node * (total["node"] or 0) or None]
        return _tightest_limit(bounds)

    def min_per_job(self, resource: str) -> int:
        """Return the amount of a resource that each job must request."""
        return self.limits.get(("minimum", resource), 0)

    def suits(self, uses_gpu: bool) -> bool:
        """Return whether it is open to jobs with a GPU, or to those without."""
        return self.max_per_node(GPU_RESOURCE) != 0 if uses_gpu else not self.min_per_job(GPU_RESOURCE)


@dataclass(frozen=True)
class Site:
    """A cluster as this user sees it.

    * partitions: empty if there is no cluster, or if it does not answer.
    * settings: the output of ``scontrol show config``.
    * associations: empty unless SLURM enforces them.
    * qualities: the QOS by name.
    * groups: the user's Unix groups; None for root.
    * reservations: the partition of each reservation, or "" if it is bound to none.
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

    def enforces(self, policy: str) -> bool:
        """Return whether SLURM enforces a policy: "associations", "qos" or "limits"."""
        return policy in parse_names(self.settings.get("AccountingStorageEnforce", ""))

    def accesses(self, partition: str = "", account: str = "", qos: str = "") -> list[PartitionAccess]:
        """Return all accesses that match the given names, with each partition's default QOS first."""
        matches: list[PartitionAccess] = []
        for candidate in self.partitions.values():
            if partition in ("", candidate.name) and self._is_open(candidate):
                for association in self._associations_in(candidate, account.lower()):
                    matches += self._accesses(candidate, association, qos.lower())
        return matches

    def _is_open(self, partition: Partition) -> bool:
        groups = partition.names("AllowGroups")
        if groups and self.groups is not None and self.groups.isdisjoint(groups):
            return False
        return partition.accepts_jobs

    def _associations_in(self, partition: Partition, account: str) -> list[Association]:
        """Return one association for each account, preferring one that is specific to this partition."""
        if not self.associations:
            return [Association(account)]
        by_account = {}
        for scope in ("", partition.name.lower()):
            for entry in self.associations:
                if entry.partition.lower() == scope and account in ("", entry.account):
                    by_account[entry.account] = entry
        return list(by_account.values())

    def _accesses(
        self, partition: Partition, association: Association, qos: str
    ) -> Iterator[PartitionAccess]:
        """Yield an access for each QOS that an association may use in a partition, or only for `qos`."""
        is_admitted = partition.admits("Accounts", association.lineage or [association.account])
        # If the parents of the account are unknown, one of them may still be admitted: access is doubtful.
        if association.lineage and not is_admitted:
            return
        is_doubtful = not is_admitted or (bool(partition.names("AllowGroups")) and self.groups is None)
        for name in self._usable_qos_names(association, qos):
            if name and not partition.admits("Qos", [name]):
                continue
            limits = self._limits(partition, association, name)
            flags = self._qos_named(name).flags
            is_default = name == association.default_qos
            access = PartitionAccess(
                partition, association.account, name, is_default, limits, flags, is_doubtful
            )
            # Sites close an account or a QOS by allowing it no jobs or cores.
            if all(access.total(resource) != 0 for resource in ("queued", "running", "cpu")):
                yield access

    def _usable_qos_names(self, association: Association, requested: str) -> list[str]:
        """Return the `requested` QOS if it is allowed; if none is requested, all, with the default first."""
        if not requested:
            names = association.qualities or ("",)
            return sorted(names, key=lambda name: name != association.default_qos)
        is_checked = bool(association.qualities) and self.enforces("qos")
        if is_checked and requested not in association.qualities:
            return []
        return [requested]

    def _limits(self, partition: Partition, association: Association, qos: str) -> Limits:
        """Return the limits in force. By default, the partition's QOS overrides that of the job."""
        if not self.enforces("limits"):
            return {}
        job_qos = self._qos_named(qos)
        partition_qos = self._qos_named(partition.record.get("QoS", ""))
        if "OverPartQOS" in job_qos.flags:
            return {**association.limits, **partition_qos.limits, **job_qos.limits}
        return {**association.limits, **job_qos.limits, **partition_qos.limits}

    def _qos_named(self, name: str) -> Qos:
        return self.qualities.get(name.lower(), Qos({}, ()))


def common_time_limit(accesses: Iterable[PartitionAccess]) -> int | None:
    """Return the tightest time limit among the given accesses, in minutes, if there is one."""
    return _tightest_limit(access.minutes or None for access in accesses)


def _jobs_that_fit(job: Mapping[str, int], total: Mapping[str, int | None]) -> int | None:
    """Return how many jobs fit into the known amounts of some resources; at least one is assumed to."""
    return _tightest_limit(
        max(available // amount, 1)
        for name, amount in job.items()
        if amount and (available := total.get(name))
    )


def query_site(cluster: str = "") -> Site:
    """Ask SLURM about this machine's cluster, or about another one of the site."""
    query = _query_with_deadline(cluster)

    # Read the partitions.
    partitions = parse_partitions(query("sinfo", "--all", "--noheader", "--exact", "-o", SINFO_FORMAT))
    if not partitions:
        return Site()
    records = parse_records(query("scontrol", "--all", "--oneliner", "show", "partition"), "PartitionName")
    if records and not all(_matches_record(entry, records) for entry in partitions.values()):
        return Site(partitions)  # the two commands have answered for different clusters
    partitions = {name: replace(entry, record=records.get(name, {})) for name, entry in partitions.items()}

    # Read the settings and the reservations.
    settings = commands.parse_settings(query("scontrol", "show", "config"))
    records = parse_records(query("scontrol", "--oneliner", "show", "reservation"), "ReservationName")
    reservations = {
        name: "".join(parse_names(record.get("PartitionName", ""))) for name, record in records.items()
    }
    site = Site(partitions, settings, groups=user_groups(), reservations=reservations)
    if site.has_accounting and site.enforces("associations"):  # or sacctmgr would wait for a database
        site = _with_accounts(site, query)

    # Read the nodes last, as that takes longest on a large cluster.
    nodes = parse_records(query("scontrol", "--all", "--oneliner", "show", "node"), "NodeName").values()
    usable = {name: _without_reserved(partition, nodes) for name, partition in partitions.items()}
    return replace(site, partitions=usable)


def _without_reserved(partition: Partition, records: Iterable[Mapping[str, str]]) -> Partition:
    """Subtract the cores and the memory that nodes keep for their system, which sinfo counts too."""
    reserved: dict[tuple[int, int], set[tuple[int, int]]] = {}  # by the cores and megabytes of a node
    for record in records:
        if partition.name in parse_names(record.get("Partitions", "")):
            cores, usable_cores, megabytes, reserved_megabytes = (
                _parse_size(record.get(key, ""))
                for key in ("CPUTot", "CPUEfctv", "RealMemory", "MemSpecLimit")
            )
            reserved_cores = cores - usable_cores if usable_cores else 0
            reserved.setdefault((cores, megabytes), set()).add((reserved_cores, reserved_megabytes))
    kinds = tuple(
        kind - Counter(cpu=cores, mem=megabytes)
        for kind in partition.nodes
        for cores, megabytes in sorted(reserved.get((kind["cpu"], kind["mem"]), [(0, 0)]))
    )
    return replace(partition, nodes=kinds)


def _with_accounts(site: Site, query: Query) -> Site:
    """Add the user's accounts and QOS from the accounting database."""
    rows = _query_database(query, ASSOCIATION_COLUMNS, "user", getpass.getuser(), "withassoc")
    cluster_rows = [row for row in rows if row["Cluster"] == site.settings.get("ClusterName", "").lower()]
    qualities = {row["Name"]: parse_qos(row) for row in _query_database(query, QOS_COLUMNS, "qos")}
    associations = tuple(
        parse_association(row, _account_lineage(row["Account"].lower(), site, query)) for row in cluster_rows
    )
    return replace(site, associations=associations, qualities=qualities)


def query_clusters() -> list[str]:
    """Return the names of all clusters of a site with accounting."""
    return [row["Cluster"] for row in _query_database(_query_with_deadline(""), ("Cluster",), "cluster")]


def _query_with_deadline(cluster: str) -> Query:
    """Return a function that runs SLURM commands and caches their output, with one deadline for all."""
    deadline = time.monotonic() + commands.TIMEOUT_SECONDS

    @cache
    def query(*command: str) -> str:
        seconds = deadline - time.monotonic()
        if seconds <= 0:
            return ""
        return commands.output(*command, cluster=cluster, seconds=seconds) or ""

    return query


def _query_database(query: Query, columns: tuple[str, ...], *subject: str) -> list[dict[str, str]]:
    text = query("sacctmgr", "--noheader", "--parsable2", "show", *subject, f"format={','.join(columns)}")
    return commands.parse_table(text, columns)


def parse_partitions(text: str) -> dict[str, Partition]:
    """Parse the lines of sinfo in `SINFO_FORMAT`; a partition with different kinds of nodes has several."""
    partitions: dict[str, Partition] = {}
    for line in text.splitlines():
        if line.count("|") < 2:  # it names a cluster
            continue
        # The last three columns may be missing, so the line is padded to six.
        label, limit, resources, cores, megabytes, features = (*line.strip().split("|"), "", "", "")[:6]
        nodes = Counter(cpu=_parse_size(cores), mem=_parse_size(megabytes))
        for model, count in commands.parse_gpus(resources).items():
            nodes.update({GPU_RESOURCE: count, f"{GPU_RESOURCE}:{model}": count})
        name = label.removesuffix("*")  # the star marks the default partition
        known = partitions.get(name, Partition(name, label.endswith("*"), parse_minutes(limit)))
        partitions[name] = replace(
            known, nodes=(*known.nodes, nodes), features=known.features + parse_names(features)
        )
    return partitions


def _parse_size(text: str) -> int:
    """Parse a number of cores or megabytes, where ``32+`` means 32 or more; return 0 for other text."""
    number = text.removesuffix("+")
    return int(number) if number.isdecimal() else 0


def parse_records(text: str, key: str) -> dict[str, dict[str, str]]:
    """Parse the output of ``scontrol --oneliner`` into records by the value of a key."""
    records = [commands.parse_record(line) for line in text.splitlines()]
    return {record[key]: record for record in records if key in record}


def _matches_record(partition: Partition, records: Mapping[str, Mapping[str, str]]) -> bool:
    """Return whether scontrol's records agree with what sinfo reported of a partition."""
    if partition.name not in records:
        return False
    limit = records[partition.name].get("MaxTime")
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
        # If the user may not use the default QOS, sbatch refuses a job that names no QOS.
        default_qos=default_qos if default_qos in qualities else "",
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


def _parse_limits(row: Mapping[str, str], columns: Mapping[str, tuple[LimitScope, str]]) -> Limits:
    limits: dict[tuple[LimitScope, str], int] = {}
    for column, (scope, resource) in columns.items():
        text = row[column]
        if not resource:
            limits |= {(scope, name): amount for name, amount in commands.parse_amounts(text).items()}
        elif text.isdecimal():
            limits[scope, resource] = int(text)
        elif (minutes := parse_minutes(text)) is not None:
            limits[scope, resource] = minutes
    return limits


def _account_lineage(account: str, site: Site, query: Query) -> tuple[str, ...]:
    """Return an account, followed by its ancestors if they matter for access; () if SLURM hides one."""
    version = _parse_size(site.settings.get("SLURM_VERSION", "").partition(".")[0])
    is_restricted = any(
        partition.names("AllowAccounts") or partition.names("DenyAccounts")
        for partition in site.partitions.values()
    )
    lineage = [account]
    while version >= NESTED_ACCOUNTS_VERSION and is_restricted and account != "root":
        # The accounts are asked for one by one, as the whole tree may be huge.
        subject = ("assoc", f"cluster={site.settings['ClusterName']}", f"account={account}")
        rows = _query_database(query, ("Account", "ParentName"), *subject)
        parents = {row["ParentName"] for row in rows if row["Account"] == account} - {"", *lineage}
        if not parents:
            return ()
        account = parents.pop()
        lineage.append(account)
    return tuple(lineage)


def _tightest_limit(bounds: Iterable[int | None]) -> int | None:
    return min((bound for bound in bounds if bound is not None), default=None)
