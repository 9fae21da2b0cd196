"""List a cluster's partitions, and the accounts and QOS (qualities of service) of this user.

SLURM judges requests; see `choice`. But by default it also accepts a job that it never starts: one for the
partition of another account, or beyond the limits of a QOS. So these lists and limits are read too.

Every query is open to ordinary users, and all of them together take at most `commands.TIMEOUT_SECONDS`.
"""

import getpass
import time
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.commands import parse_count, parse_names
from emdiffuse.runtime.slurm.requests import JobRequest

SINFO_FORMAT = "%P|%l|%G|%c|%m"
"""Columns of sinfo: partition, time limit, generic resources (GPUs), cores and memory."""
QOS_COLUMNS = ("Name", "Flags", "MaxWall", "MaxTRES", "MaxTRESPerUser")
ACCOUNT_COLUMNS = (
    "Cluster",
    "Account",
    "DefaultAccount",
    "QOS",
    "DefaultQOS",
    "MaxSubmitJobs",
    *QOS_COLUMNS[2:4],
)
LIMITED_FIELDS = {"cpu": "cpus", "mem": "memory_mb", "gres/gpu": "gpus"}
"""SLURM's trackable resources (TRES), and their fields in a request."""


class Node(NamedTuple):
    """A kind of node, with its GPUs by type; 0 cores or megabytes mean that the amount is unknown."""

    cpus: int
    memory_mb: int
    gpus: dict[str, int]

    def jobs_that_fit(self, request: JobRequest) -> int:
        """Return how many jobs of some size it holds."""
        gpus = self.gpus.get(request.gpu_model, 0) if request.gpu_model else sum(self.gpus.values())
        counts = [gpus // request.gpus] if request.gpus else []
        amounts = ((self.cpus, request.cores), (self.memory_mb, request.megabytes))
        counts += [offered // needed for offered, needed in amounts if offered and needed]
        return min(counts, default=1)


@dataclass(frozen=True)
class Partition:
    """A partition with its time limit in `minutes`, if any, and the `record` that scontrol shows.

    It `is_closed` if it is only for other Unix groups, which is why sinfo does not show it by default.
    """

    name: str
    is_default: bool
    minutes: int | None
    nodes: tuple[Node, ...] = ()
    record: Mapping[str, str] = field(default_factory=dict)
    is_closed: bool = False

    @property
    def has_gpus(self) -> bool:
        """Whether SLURM lists GPUs in it."""
        return any(node.gpus for node in self.nodes)

    @property
    def is_special(self) -> bool:
        """Whether it is hidden or reserved, and therefore used only if the user names it."""
        return any(self.record.get(key) == "YES" for key in ("Hidden", "RootOnly", "ReqResv"))

    @property
    def is_exclusive(self) -> bool:
        """Whether each job gets whole nodes. SLURM reports that under `Exclusive` from version 26.05."""
        is_listed = self.record.get("Exclusive") in ("NODE", "TOPO")
        return is_listed or self.record.get("OverSubscribe") == "EXCLUSIVE"

    def lists(self, kind: str, name: str) -> bool:
        """Return whether it admits a name among its "Accounts" or "Qos"; True if the name is unknown."""
        allowed = self.names(f"Allow{kind}")
        return not name or (name in allowed if allowed else name not in self.names(f"Deny{kind}"))

    def names(self, key: str) -> set[str]:
        """Return the comma-separated names in a field of its record."""
        return set(parse_names(self.record.get(key, "")))


class Account(NamedTuple):
    """An account that the user may charge, with its QOS, the default first, and its own limits."""

    name: str
    qualities: tuple[str, ...] = ("",)
    limits: Mapping[str, int] = {}


@dataclass(frozen=True)
class Site:
    """A cluster as this user sees it.

    * partitions: empty if there is no cluster, or if it does not answer.
    * settings: the output of ``scontrol show config``.
    * accounts: the default one first; empty unless SLURM enforces them.
    * qos_limits: the limits of each QOS, by the fields of a request.
    """

    partitions: Mapping[str, Partition] = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)
    accounts: tuple[Account, ...] = ()
    qos_limits: Mapping[str, Mapping[str, int]] = field(default_factory=dict)

    @property
    def has_gpus(self) -> bool:
        """Whether SLURM lists any GPU."""
        return any(partition.has_gpus for partition in self.partitions.values())

    def partitions_of(self, request: JobRequest) -> list[Partition]:
        """Return the known partitions among those of a request."""
        return [self.partitions[name] for name in request.partition.split(",") if name in self.partitions]

    def nodes_of(self, request: JobRequest) -> list[Node]:
        """Return the kinds of nodes in the partitions of a request."""
        return [node for partition in self.partitions_of(request) for node in partition.nodes]

    def account_of(self, request: JobRequest) -> Account:
        """Return the account that a request names, or else the default one."""
        matching = (account for account in self.accounts if request.account.lower() in ("", account.name))
        return next(matching, Account(request.account))

    def admits(self, request: JobRequest) -> bool:
        """Return False if the partitions of a request list others, and SLURM would not say so."""
        if self.settings.get("EnforcePartLimits", "NO") != "NO":
            return True
        account = self.account_of(request)
        qos = request.qos or account.qualities[0]
        partitions = self.partitions_of(request)
        admitting = [each for each in partitions if each.lists("Accounts", account.name)]
        return not partitions or any(each.lists("Qos", qos) and not each.is_closed for each in admitting)

    def limit(self, request: JobRequest, key: str) -> int | None:
        """Return the stated limit on a field of a request, the tightest among its partitions."""
        account = self.account_of(request)
        of_job = {**account.limits, **self.qos_limits.get(request.qos or account.qualities[0], {})}
        limits = []
        for partition in self.partitions_of(request):
            of_partition = self.qos_limits.get(partition.record.get("QoS", ""), {})
            limits.append(of_partition.get(key, of_job.get(key)))
            limits.append(partition.minutes if key == "minutes" else None)
        return min(filter(None, limits), default=None)

    def gives_whole_nodes(self, request: JobRequest) -> bool:
        """Return whether a job gets its node to itself."""
        partitions = self.partitions_of(request)
        is_always = request.is_exclusive or self.settings.get("SelectType") == "select/linear"
        return bool(partitions) and (is_always or all(partition.is_exclusive for partition in partitions))

    def concurrent_jobs(self, request: JobRequest) -> int | None:
        """Return how many such jobs the nodes of their partitions hold at a time, if that is known."""
        nodes = [parse_count(each.record.get("TotalNodes", "")) for each in self.partitions_of(request)]
        per_node = max((node.jobs_that_fit(request) for node in self.nodes_of(request)), default=0)
        return max(nodes, default=0) * (1 if self.gives_whole_nodes(request) else per_node) or None


def query_site(cluster: str = "") -> Site:
    """Ask SLURM about this machine's cluster, or about another one of the site."""
    deadline = time.monotonic() + commands.TIMEOUT_SECONDS

    def query(*command: str) -> str:
        seconds = deadline - time.monotonic()
        return (commands.output(*command, cluster=cluster, seconds=seconds) or "") if seconds > 0 else ""

    def table(columns: tuple[str, ...], *subject: str) -> list[dict[str, str]]:
        text = query("sacctmgr", "--noheader", "--parsable2", "show", *subject, f"format={','.join(columns)}")
        return commands.parse_table(text, columns)

    partitions = parse_partitions(query("sinfo", "--all", "--noheader", "--exact", "-o", SINFO_FORMAT))
    if not partitions:
        return Site()
    shown = parse_partitions(query("sinfo", "--noheader", "-o", SINFO_FORMAT)) or partitions
    records = query("scontrol", "--all", "--oneliner", "show", "partition")
    for record in map(commands.parse_record, records.splitlines()):
        if (name := record.get("PartitionName", "")) in partitions:
            is_closed = name not in shown and record.get("Hidden") != "YES"
            partitions[name] = replace(partitions[name], record=record, is_closed=is_closed)
    settings = commands.parse_settings(query("scontrol", "show", "config"))
    enforced = settings.get("AccountingStorageEnforce", "")
    if "associations" not in enforced:  # sacctmgr might wait for a database
        return Site(partitions, settings)

    rows = table(ACCOUNT_COLUMNS, "user", getpass.getuser(), "withassoc")
    rows = [row for row in rows if row["Cluster"] == settings.get("ClusterName", "").lower()]
    rows.sort(key=lambda row: row["Account"] != row["DefaultAccount"])
    # Sites close an account by allowing it no jobs, which SLURM reports like a full queue.
    accounts = {row["Account"]: _parse_account(row) for row in rows if row["MaxSubmitJobs"] != "0"}
    qualities = table(QOS_COLUMNS, "qos") if "limits" in enforced else []
    return Site(
        partitions, settings, (*accounts.values(),), {row["Name"]: parse_limits(row) for row in qualities}
    )


def parse_partitions(text: str) -> dict[str, Partition]:
    """Parse the lines of sinfo in `SINFO_FORMAT`; a partition with different kinds of nodes has several."""
    partitions: dict[str, Partition] = {}
    for line in text.splitlines():
        if line.count("|") < 2:  # it names a cluster
            continue
        fields = [*line.strip().split("|"), "", ""]  # the cores and the memory may be missing
        label, limit, resources, cores, megabytes = fields[:5]
        name = label.removesuffix("*")  # the star marks the default partition
        known = partitions.get(name, Partition(name, label != name, commands.parse_minutes(limit)))
        node = Node(parse_count(cores), parse_count(megabytes), commands.parse_gpus(resources))
        partitions[name] = replace(known, nodes=(*known.nodes, node))
    return partitions


def parse_limits(row: Mapping[str, str]) -> dict[str, int]:
    """Return the limits in a row of sacctmgr. Those of a relative QOS are percentages, and are left out."""
    text = "" if "Relative" in row.get("Flags", "") else f"{row.get('MaxTRESPerUser', '')},{row['MaxTRES']}"
    amounts = commands.parse_amounts(text)
    limits = {key: amounts[name] for name, key in LIMITED_FIELDS.items() if name in amounts}
    minutes = commands.parse_minutes(row["MaxWall"])
    return limits | {"minutes": minutes} if minutes else limits


def _parse_account(row: Mapping[str, str]) -> Account:
    default = row["DefaultQOS"] or "normal"
    qualities = sorted(parse_names(row["QOS"]), key=lambda name: name != default)
    return Account(row["Account"], tuple(qualities) or ("",), parse_limits(row))
