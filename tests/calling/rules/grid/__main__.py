"""Prints the figures of the grid's rows, and exits with 1 if the rules fall short in any."""

import argparse
import sys
from collections import defaultdict

from tests.calling.rules.grid.figures import judge, means, without_known
from tests.calling.rules.grid.rows import HELD_OUT, TUNING


def line(label, figures):
    return f"{label:<34}" + "".join(f"{value:>8.2f}" for value in figures.values())


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.calling.rules.grid", description=__doc__)
    parser.add_argument("words", nargs="*", help="select the rows whose name has all of these")
    parser.add_argument("--held-out", action="store_true", help="use the rows that nothing was tuned on")
    parser.add_argument("--references", action="store_true", help="also print the references' figures")
    parser.add_argument("--seed", default="1")
    options = parser.parse_args()
    all_rows = HELD_OUT if options.held_out else TUNING
    rows = [row for row in all_rows if all(word in str(row) for word in options.words)]
    short, by_situation = 0, defaultdict(lambda: defaultdict(list))
    for row in rows:
        own, references, shortfalls = judge(row, options.seed)
        if row is rows[0]:
            print(" " * 34 + "".join(f"{name:>8}" for name in own))
        verdict = "known:" if shortfalls else ""
        if without_known(shortfalls, row):
            short, verdict = short + 1, "SHORT:"
        print(line(str(row), own), verdict, "; ".join(shortfalls.values()), flush=True)
        if options.references:
            for who, figures in references.items():
                print(line(f"    {who}", figures))
        for who, figures in {"ours": own, **references}.items():
            by_situation[row.situation_name][who].append(figures)
    print("\nmeans over the kinds of traffic")
    for situation, policies in by_situation.items():
        for who, runs in policies.items():
            print(line(f"{situation}: {who}", means(runs)))
    print(f"the rules fall short in {short} of {len(rows)} rows")
    sys.exit(1 if short else 0)


if __name__ == "__main__":
    main()
