"""Formats a summary as text, as a table for the page, and as JSON."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, replace
from datetime import UTC, datetime
from itertools import product
from math import inf
from textwrap import fill, wrap
from typing import Any

from gossipgroups.cli.simulate.figures import Figures
from gossipgroups.cli.simulate.jobs import JobFigures, JobReport, JobSummary, Spans
from gossipgroups.cli.simulate.naming import MAX_LISTED, listed, name_ranges, name_targets
from gossipgroups.cli.simulate.result import COORDINATORS, ENGINES, Result
from gossipgroups.cli.simulate.scenario import GROUP, Phase, Scenario, node_name
from gossipgroups.cli.simulate.summary import Summary
from gossipgroups.config import PRESETS
from gossipgroups.formatting.tables import Table, shown
from gossipgroups.formatting.text import counted, printable
from gossipgroups.settings.parsing import format_field, is_duration
from gossipgroups.testing.clocks import WALL_TIME_AT_ZERO
from gossipgroups.testing.history import JobKind
from gossipgroups.testing.latency import Uniform
from gossipgroups.testing.page.lanes import label

RECOVERY_COLUMN = ("reco-", "very,", "s")
COLUMNS = (
    ("", "", "nodes"),
    *((callback, "delay", f"{figure},s") for callback in ("leave", "join") for figure in ("p50", "max")),
    ("", "uncon-", "verged"),
    ("", "false", "leaves"),
    RECOVERY_COLUMN,
    ("node", "sends", "pkt/s"),
    ("node", "sends", "kB/s"),
    ("node", "peak", "kB/s"),
)
"""Headings in three lines, so that the table fits in 80 columns."""
JOB_COLUMNS: dict[JobKind, tuple[tuple[str, str], ...]] = {
    "shards": (*product(("idle", "overlap"), ("shards", "max,s", "total,s")), ("", "moves")),
    "keys": (*product(("idle", "overlap"), ("keys", "max,s", "total,s")), ("", "moves")),
    "ticks": (
        *product(("ticks",), ("due", "missed", "repeated")),
        ("delay", "max,s"),
        *product(("overlap",), ("max,s", "total,s")),
        ("", "moves"),
    ),
}
SIDES = {"affected": "the affected side", "others": "the other side", "all": "the cluster"}
WIDTH = 80
LEGEND = (
    "Delay: from the cause to each callback. Unconverged: callbacks delivered at the deadline, before all "
    "nodes agreed. False leaves: leave callbacks that no fault explains. Recovery: from the fault's last "
    "action until every view is correct. Traffic is UDP: the mean until recovery, and the busiest second "
    "of any node in the whole phase."
)
IDLE_LEGEND = "Idle: no host ran the shard or key, or its host was paused."
TICK_LEGEND = (
    "Missed: no run of the tick returned or raised, and the next tick was due. Repeated: the tick was "
    "started more than once. Delay: from a tick to the start of the run that completed it."
)
JOB_LEGEND = (
    "Overlap: several hosts ran the same work. Max is the longest interval in seconds (> if one outlasted "
    "the run), and total is the sum of all intervals. Moves: starts on another host than before."
)
NO_TICK = (
    "no tick was due, so the job's function never ran; the wall clocks start at "
    f"{datetime.fromtimestamp(WALL_TIME_AT_ZERO, UTC):%H:%M:%S} UTC, so pass a longer --duration, or "
    "shorten the schedule"
)


def describe(scenario: Scenario, *, has_own_config: bool = False) -> str:
    """Describe the cluster and its network in one sentence."""
    zones = f" in {len(scenario.zones)} zones" if len(scenario.zones) > 1 else ""
    config = "the program's own Config" if has_own_config else _describe_config(scenario)
    latency = f"latency {_milliseconds(scenario.latency)}"
    if scenario.zone_latency != scenario.latency:
        latency += f" ({_milliseconds(scenario.zone_latency)} between zones)"
    size = counted(scenario.nodes, "node") + zones
    settings = [size, config, latency, f"{100 * scenario.loss:g}% loss"]
    if (job := scenario.job) is not None:
        settings.append(counted(job.shards or 1, "shard"))
        if job.majority is not None:
            settings.append(f"majority of {job.majority.of}")
        if job.min_members > 1:
            settings.append(f"at least {job.min_members} members")
    return f"{', '.join(settings)}, {scenario.duration:g} s"


def _describe_config(scenario: Scenario) -> str:
    preset = asdict(PRESETS[scenario.preset]())
    overrides = [
        f"{name}={format_field(value, 's' if is_duration(name) else '')}"
        for name, value in asdict(scenario.config).items()
        if value != preset[name]
    ]
    return ", ".join([f"{scenario.preset} preset", *overrides])


def describe_runs(seeds: Sequence[int], engine: str = COORDINATORS) -> str:
    """Say which runs the figures cover, and what simulated them."""
    runs = f"Seeds {seeds[0]} to {seeds[-1]}, pooled: counts are totals, and recovery is the slowest."
    return f"{runs if len(seeds) > 1 else f'Seed {seeds[0]}.'} Engine: {engine} ({ENGINES[engine]})."


def _milliseconds(latency: Uniform) -> str:
    return (
        "-".join(dict.fromkeys(f"{1000 * bound:g}" for bound in (latency.shortest, latency.longest))) + " ms"
    )


def _title(phase: Phase) -> str:
    """Return a phase's title, preceded by its time if it is a fault."""
    return f"at {phase.start:g} s: {phase.title}" if phase.is_fault else phase.title


def _number(value: float | None, scale: float = 1.0) -> str:
    return "-" if value is None else shown(round(value * scale, 3))


def _cells(figures: Figures, observed: float) -> list[str]:
    """Format one row. The run continued for `observed` seconds after the phase's last action."""
    recovery = figures.recoveries.longest
    unconverged = f"{figures.unconverged / figures.callbacks:.0%}" if figures.callbacks else "-"
    return [
        shown(figures.nodes),
        _number(figures.leaves.median),
        _number(figures.leaves.longest),
        _number(figures.joins.median),
        _number(figures.joins.longest),
        "<1%" if figures.unconverged and unconverged == "0%" else unconverged,
        shown(figures.false_leaves),
        f">{_number(observed)}" if recovery == inf else _number(recovery),
        _number(figures.rate(figures.datagrams)),
        _number(figures.rate(figures.sent_bytes), 0.001),
        _number(figures.peak_bytes, 0.001),
    ]


def _rows(scenario: Scenario, summary: Summary) -> list[dict[str, list[str]]]:
    return [
        {side: _cells(figures, scenario.duration - phase.end) for side, figures in sides.items()}
        for phase, sides in zip(scenario.phases, summary, strict=True)
    ]


def _total(sides: dict[str, Figures]) -> Figures:
    total = Figures(runs=0)
    for figures in sides.values():
        total.pool(figures)
    return total


def _names(slots: Iterable[int]) -> list[str]:
    return [node_name(slot) for slot in sorted(slots)]


def _late(figures: Figures) -> str:
    return f" ({figures.late_leaves:,} late)" if figures.late_leaves else ""


def _evicted(figures: Figures) -> str:
    text = f"({listed(name_ranges(figures.evicted))})"
    if figures.runs == 1:
        return text
    seeds = sorted(figures.evicted_in_seeds)
    noun = "seeds" if len(seeds) > 1 else "seed"
    return f"{text} in {len(seeds):,} of {figures.runs:,} runs ({noun} {listed(seeds)})"


def _explain_leaves(phase: Phase, sides: dict[str, Figures]) -> Iterator[str]:
    """Say what caused a phase's leaves, and which side dropped members whose process had not exited."""
    total = _total(sides)
    if not sides or not (total.leave_callbacks or phase.is_fault):
        return
    text = counted(total.leave_callbacks, "leave callback")
    if total.false_leaves:
        reason = "the members were still reachable" if phase.is_lossy else "no fault explains them"
        text += f", {total.false_leaves:,} of them false, because {reason}"
    elif total.leave_callbacks:
        text += ", none of them false"
    if total.late_leaves:
        text += f"; {total.late_leaves:,} arrived after the fault had ended"
    yield text if total.evicted else f"{text}; no live member was dropped"
    for side, figures in sides.items():
        if figures.evicted:
            yield f"{SIDES[side]} dropped {counted(len(figures.evicted), 'live member')} {_evicted(figures)}"


def _legend(summaries: Iterable[Summary]) -> str:
    """Explain the columns."""
    rows = (figures for summary in summaries for sides in summary for figures in sides.values())
    if any(figures.recoveries.longest == inf for figures in rows):
        return (
            f"{LEGEND} A > means that callbacks were still missing at the end; try a longer --duration, or "
            "more --seed-nodes if a node started while no seed was reachable."
        )
    return LEGEND


def _job_legend(jobs: JobSummary) -> str:
    """Explain the columns that these jobs have."""
    kinds = {job.kind for job in jobs.values()}
    idle = [IDLE_LEGEND] if kinds - {"ticks"} else []
    ticks = [TICK_LEGEND] if "ticks" in kinds else []
    return " ".join([*idle, *ticks, JOB_LEGEND])


def _longest(seconds: float | None, unfinished: int) -> str:
    return f">{_number(seconds)}" if unfinished else _number(seconds)


def _span_cells(spans: Spans) -> list[str]:
    if not spans.shards:
        return ["0", "-", "-"]
    return [shown(spans.shards), _longest(spans.longest, spans.unfinished), _number(spans.total)]


def _job_cells(kind: JobKind, figures: JobFigures) -> list[str]:
    if kind != "ticks":
        return [*_span_cells(figures.idle), *_span_cells(figures.overlap), shown(figures.moves)]
    ticks = figures.ticks
    counts = map(shown, (ticks.due, ticks.missed, ticks.repeated))
    _, *overlap = _span_cells(figures.overlap)
    return [*counts, _longest(ticks.longest_delay, ticks.waiting), *overlap, shown(figures.moves)]


def _titled_jobs(jobs: JobSummary) -> list[tuple[str, JobReport]]:
    """Return each job's title and figures. If there are many jobs, the last are added up by kind."""
    names = sorted(jobs, key=lambda name: (-(name.shards or 0), str(name)))
    titled = [(label(name, jobs[name].kind, jobs[name].size), jobs[name]) for name in names]
    if len(titled) <= MAX_LISTED:
        return titled
    titled, others = titled[: MAX_LISTED - 1], titled[MAX_LISTED - 1 :]
    for kind, noun in (("shards", "job"), ("keys", "keyed job"), ("ticks", "periodic job")):
        if alike := [job for _, job in others if job.kind == kind]:
            titled.append((counted(len(alike), f"other {noun}"), _add_up(alike)))
    return titled


def _add_up(jobs: Sequence[JobReport]) -> JobReport:
    total = JobReport(jobs[0].kind, 0, [JobFigures() for _ in jobs[0].phases])
    for job in jobs:
        total.pool(job)
    return total


def _has_no_tick(job: JobReport) -> bool:
    return job.kind == "ticks" and not any(figures.ticks.due for figures in job.phases)


def _group_titles(result: Result) -> dict[str, str]:
    """Return the title of each group that is shown. Only a program's own groups need one."""
    if list(result.groups) in ([GROUP], [""]):
        return dict.fromkeys(result.groups, "")
    titles = {group: f"group {group!r}" for group in list(result.groups)[:MAX_LISTED]}
    if len(result.groups) > MAX_LISTED:
        titles[list(titles)[-1]] += f" (--json has {len(result.groups) - MAX_LISTED:,} more groups)"
    return titles


def report(scenario: Scenario, result: Result, source: str) -> str:
    """Return the summary of all groups, jobs and exceptions for a terminal."""
    description = describe(scenario, has_own_config=result.has_own_config)
    parts = [fill(f"{description}. {source}", WIDTH, break_on_hyphens=False)]
    for group, title in _group_titles(result).items():
        heading = [title] if title else []
        parts.append("\n".join([*heading, *_group_lines(scenario, result.groups[group])]))
    parts.append(fill(_legend(result.groups.values()), WIDTH))
    for title, job in _titled_jobs(result.jobs):
        parts.append("\n".join([title, *_job_lines(scenario, job)]))
    if result.jobs:
        parts.append(fill(_job_legend(result.jobs), WIDTH))
    if result.exceptions:
        lines = [
            printable(f"  at {raised.time:z.3f} s on {raised.host}, seed {raised.seed}: {raised.text}")
            for raised in result.exceptions[:MAX_LISTED]
        ]
        parts.append("\n".join([_exceptions_title(result, len(lines)), *lines]))
    return "\n\n".join(parts)


def _exceptions_title(result: Result, count: int) -> str:
    title = counted(result.exception_count, "exception")
    return f"{title}, the first {count}" if count < result.exception_count else title


def _aligner(rows: Iterable[Sequence[str]]) -> Callable[[Sequence[str]], str]:
    """Return a function that aligns the cells of one of these rows with those of the others."""
    widths = [max(map(len, column)) + 1 for column in zip(*rows, strict=True)]
    return lambda cells: "".join(map(str.rjust, cells, widths))


def _group_lines(scenario: Scenario, summary: Summary) -> Iterator[str]:
    headings = list(zip(*COLUMNS, strict=True))
    rows = _rows(scenario, summary)
    line = _aligner([*headings, *(cells for sides in rows for cells in sides.values())])
    yield from ((" " * 10 + line(heading)).rstrip() for heading in headings)
    for phase, sides, cells in zip(scenario.phases, summary, rows, strict=True):
        yield from wrap(
            _title(phase) + name_targets(phase), WIDTH, subsequent_indent="    ", break_on_hyphens=False
        )
        yield from (f"  {side:8}{line(cells[side])}" for side in sides)
        for sentence in _explain_leaves(phase, sides):
            yield from wrap(
                sentence, WIDTH, initial_indent="  ", subsequent_indent="    ", break_on_hyphens=False
            )
        if not sides:
            yield "  no node is running"


def _job_lines(scenario: Scenario, job: JobReport) -> Iterator[str]:
    if _has_no_tick(job):
        yield from wrap(NO_TICK, WIDTH, initial_indent="  ", subsequent_indent="    ", break_on_hyphens=False)
        return
    headings = list(zip(*JOB_COLUMNS[job.kind], strict=True))
    rows = [_job_cells(job.kind, figures) for figures in job.phases]
    line = _aligner([*headings, *rows])
    titles = [_title(phase) for phase in scenario.phases]
    width = min(max(0, WIDTH - len(line(headings[0]))), max(map(len, titles)))
    yield from ((" " * width + line(heading)).rstrip() for heading in headings)
    for title, cells, figures in zip(titles, rows, job.phases, strict=True):
        start = title.ljust(width) if len(title) <= width else f"{title}\n{'':{width}}"
        yield start + line(cells)
        if figures.overlap.shards:
            yield f"  {_describe_overlap(job.kind, figures.overlap)}"


def _describe_overlap(kind: JobKind, overlap: Spans) -> str:
    count, longest, _ = _span_cells(overlap)
    work = {"shards": f"{count} shard(s)", "keys": f"{count} key(s)", "ticks": "the job"}[kind]
    return f"{work} ran on several members at once, for up to {longest} s"


def describe_overlaps(scenario: Scenario, jobs: JobSummary) -> Iterator[str]:
    """Yield the terminal's sentence for each overlap, with its job and its phase."""
    for title, job in _titled_jobs(jobs):
        for phase, figures in zip(scenario.phases, job.phases, strict=True):
            if figures.overlap.shards:
                yield f"{_describe_overlap(job.kind, figures.overlap)} ({title}; {_title(phase)})"


def _headings(columns: Iterable[tuple[str, ...]]) -> Iterator[str]:
    for column in columns:
        heading = " ".join(column).replace("- ", "\N{SOFT HYPHEN}")
        yield heading.replace(",s", ", s").strip()


def _recovery_first[T](row: Sequence[T]) -> list[T]:
    """Reorder a row of `COLUMNS` for the page, of which a phone shows only the first columns."""
    at = COLUMNS.index(RECOVERY_COLUMN)
    return [row[at], *row[:at], *row[at + 1 :]]


def table(scenario: Scenario, summary: Summary, source: str) -> Table:
    """Return one group's summary for the page."""
    rows = []
    for phase, sides, cells in zip(scenario.phases, summary, _rows(scenario, summary), strict=True):
        for index, (side, figures) in enumerate(sides.items()):
            leaves = f"{figures.leave_callbacks:,}{_late(figures)}"
            evicted = f"{len(figures.evicted):,} {_evicted(figures)}" if figures.evicted else "0"
            title = "" if index else _title(phase) + name_targets(phase)
            rows.append((title, side, *_recovery_first(cells[side]), leaves, evicted))
    columns = (
        "phase",
        "side",
        *_headings(_recovery_first(COLUMNS)),
        "leaves",
        "live members that it dropped",
    )
    return Table(source, columns, tuple(rows))


def tables(scenario: Scenario, result: Result, source: str) -> list[Table]:
    """Return the summary of all exceptions, groups and jobs for the page."""
    found = []
    if result.exceptions:
        raised = tuple(
            (f"{one.time:z.3f} s", one.host, str(one.seed), printable(one.text)) for one in result.exceptions
        )
        found.append(
            Table(_exceptions_title(result, len(raised)), ("time", "host", "seed", "exception"), raised)
        )
    for group, title in _group_titles(result).items():
        found.append(table(scenario, result.groups[group], f"{title}. {source}" if title else source))
    found[-1] = replace(found[-1], note=_legend(result.groups.values()))
    found += [_job_table(scenario, title, job) for title, job in _titled_jobs(result.jobs)]
    if result.jobs:
        found[-1] = replace(found[-1], note=_job_legend(result.jobs))
    return found


def _job_table(scenario: Scenario, title: str, job: JobReport) -> Table:
    rows = tuple(
        (_title(phase), *_job_cells(job.kind, figures))
        for phase, figures in zip(scenario.phases, job.phases, strict=True)
    )
    caption = f"{title}: {NO_TICK}" if _has_no_tick(job) else title
    return Table(caption, ("phase", *_headings(JOB_COLUMNS[job.kind])), rows)


def leaves_json(sides: dict[str, Figures]) -> dict[str, Any]:
    """Return the leave counts and evicted nodes of a phase, over both sides."""
    total = _total(sides)
    return {
        "leave_callbacks": total.leave_callbacks,
        "false_leaves": total.false_leaves,
        "late_leaves": total.late_leaves,
        "evicted": _names(total.evicted),
    }


def as_json(scenario: Scenario, summary: Summary) -> dict[str, Any]:
    """Return the scenario and its figures as a JSON object."""
    return {
        "nodes": scenario.nodes,
        "zones": scenario.zones,
        "seed_nodes": scenario.seed_nodes,
        "latency": asdict(scenario.latency),
        "zone_latency": asdict(scenario.zone_latency),
        "loss": scenario.loss,
        "preset": scenario.preset,
        "config": asdict(scenario.config),
        "duration": scenario.duration,
        "phases": [
            {
                "title": phase.title,
                "start": phase.start,
                "end": end,
                "last_action": phase.end if phase.outages else None,
                "affected": _names(phase.slots),
                **leaves_json(sides),
                "evicted_in_seeds": sorted(_total(sides).evicted_in_seeds),
                "sides": {side: figures.json() for side, figures in sides.items()},
            }
            for phase, end, sides in zip(scenario.phases, scenario.window_ends(), summary, strict=True)
        ],
    }


def _jobs_json(scenario: Scenario, jobs: JobSummary) -> list[dict[str, Any]]:
    return [
        name._asdict()
        | {
            "kind": job.kind,
            "keys": job.size if job.kind == "keys" else None,
            "phases": [
                {"title": phase.title} | figures.json()
                for phase, figures in zip(scenario.phases, job.phases, strict=True)
            ],
        }
        for name, job in sorted(jobs.items(), key=lambda item: str(item[0]))
    ]


def result_json(scenario: Scenario, result: Result) -> dict[str, Any]:
    """Return the scenario and all figures. Those of the first group are at the top level."""
    first, *others = result.groups
    job = scenario.job
    return as_json(scenario, result.summary) | {
        "engine": result.engine,
        "shards": job and job.shards,
        "majority": job and job.majority and asdict(job.majority),
        "min_members": job and job.min_members,
        "group": first or None,
        "other_groups": {group: as_json(scenario, result.groups[group])["phases"] for group in others},
        "jobs": _jobs_json(scenario, result.jobs),
        "exception_count": result.exception_count,
        "exceptions": [asdict(raised) for raised in result.exceptions],
        "warnings": result.warnings,
    }


def run_json(result: Result) -> dict[str, Any]:
    """Return the counts of one run, by which to find the seeds that deserve a closer look."""
    totals = [JobFigures() for _ in result.summary]
    for job in result.jobs.values():
        for total, figures in zip(totals, job.phases, strict=True):
            total.pool(figures)
    return {
        "seed": result.seed,
        "trace": result.trace,
        "exception_count": result.exception_count,
        "phases": [
            leaves_json(sides) | (total.json() if result.jobs else {})
            for sides, total in zip(result.summary, totals, strict=True)
        ],
    }
