"""Single rules of the listing of jobs. The tests of the command and of the metrics cover the others."""

from gossipgroups.jobs.rules.job import MAX_LABEL, Job
from gossipgroups.jobs.rules.listing import list_jobs
from gossipgroups.jobs.rules.record import Claim
from tests.jobs.rules.stepping import SHARDS
from tests.support.nodes import a_record, an_id


def record_of(job, node, **fields):
    encoded = Claim(job.arguments, **fields).encode()
    return a_record(job.claim_group, job.record_name(an_id(node)), node, capabilities=encoded)


def views_of(*records):
    views = {}
    for record in records:
        views.setdefault(record.group, {})[record.member] = record
    return views


def test_only_the_running_shards_of_a_busy_node_count_as_busy():
    (job,) = list_jobs(views_of(record_of(SHARDS, 1, running=0b0001, stopping=0b0010, waiting=0b0100)), {})
    states = {state: shards for state, shards in job.shards_by_state({an_id(1)}).items() if shards}
    assert states == {"busy": 0b0001, "stopping": 0b0010, "waiting": 0b0100, "unowned": 0b1000}


def test_former_member_that_still_stops_a_job_does_not_hide_its_long_group_id():
    own_group, other_group = ("g" * MAX_LABEL + suffix for suffix in "ab")
    job = Job(own_group, b"k" * (MAX_LABEL + 1))
    claims = views_of(record_of(job, 1, is_candidate=True), record_of(job, 2, stopping=1))
    members = views_of(a_record(own_group, "first", 1), a_record(other_group, "second", 2))
    assert [listed.group_id for listed in list_jobs(claims, members)] == [own_group]
