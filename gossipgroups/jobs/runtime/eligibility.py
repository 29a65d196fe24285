"""What a job needs to know about its node, apart from the claims."""

from typing import NamedTuple

from gossipgroups.jobs.rules.claimant import NodeConditions


class Eligibility(NamedTuple):
    """This node's position in a job's group."""

    is_member: bool
    is_preferred: bool
    """Whether it is the rendezvous owner of a single job."""
    is_paused: bool
    """Whether it may run no job, because one of its leases has ended or it may not have met the cluster."""
    takes_work: bool
    """Whether its process accepts further jobs and shards."""
    is_cordoned: bool
    outdated_nodes: tuple[str, ...]
    """The live nodes whose claims it may misread. It hands over its jobs, and claims none beside them."""
    may_yield: bool
    """Whether it runs this job and others of the same kind."""
    node: NodeConditions
