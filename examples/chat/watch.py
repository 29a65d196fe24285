"""Prints the chat service's workers as they join and leave: `python -m examples.chat.watch`."""

import os

import gossipgroups as gg

if __name__ == "__main__":
    coordinator = gg.get_coordinator(os.environ.get("GOSSIP_URL", "gossip:///chat"))
    coordinator.watch_join_group("chat", lambda event: print(event.member_id, "joined", flush=True))
    coordinator.watch_leave_group("chat", lambda event: print(event.member_id, event.reason, flush=True))
    with coordinator:
        coordinator.wait_stopped().get()
