"""One member of a partitioned group: `ring_member URL MEMBER GROUP SECONDS`.

The worker calls `run_watchers` every SECONDS and exits on EOF. It writes a JSON line when its ring changes or
tooz raises an error: `{"ring": ["a", "b"], "trouble": null}`.
"""

import json
import sys
import threading

from tooz import coordination


def main(url: str, member: str, group: str, seconds: str) -> None:
    """Run one member until the input ends."""
    stopping = threading.Event()

    def read() -> None:
        sys.stdin.read()
        stopping.set()

    threading.Thread(target=read, daemon=True).start()
    coordinator = coordination.get_coordinator(url, member.encode())
    coordinator.start(start_heart=True)
    partitioner = coordinator.join_partitioned_group(group.encode())
    last_report: tuple[object, ...] = ()
    while not stopping.is_set():
        problem = None
        try:
            coordinator.run_watchers()
        except Exception as error:
            problem = f"{type(error).__name__}: {error}"
        ring = sorted(node_id.decode() for node_id in partitioner.ring.nodes)
        if (ring, problem) != last_report:
            last_report = ring, problem
            print(json.dumps({"ring": ring, "trouble": problem}), flush=True)
        stopping.wait(float(seconds))
    coordinator.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
