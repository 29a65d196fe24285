"""The application's handlers of requests, and the means to run them."""

from collections.abc import Callable, Mapping
from typing import Any

from gossipgroups.replies import Target
from gossipgroups.runtime.ask.inbound import InboundRequest, Registration, Topic

Handler = Callable[[str, Any], object]
"""Receives the sender's member id and its value, and returns the reply."""
OwnerHandler = Callable[[str, Any, Target], object]
"""Also receives the shard that the request is for."""
RunHandler = Callable[[Callable[..., object], InboundRequest], object]
"""Starts a handler without blocking the gossip loop."""


class HandlerTable:
    """The application fills this table, and the gossip loop starts handlers from it."""

    __slots__ = ("_has_served", "_run", "in_blocks", "is_polled", "registered")

    def __init__(self) -> None:
        self.registered: dict[Topic, Registration] = {}
        self.in_blocks: dict[Topic, Registration] = {}
        """Those of `membership` blocks, which take precedence while their member lasts."""
        self.is_polled = False
        """Whether `start` only queues a request for the application's next poll."""
        self._run: RunHandler = lambda *_: None
        self._has_served = False

    def serve(self, registered: dict[Topic, Registration], run: RunHandler, *, is_polled: bool) -> None:
        """Start passing requests to the `registered` handlers, which the application may change later."""
        self._run = run
        self.is_polled, self.registered = is_polled, registered  # last, because requests then arrive

    def add_block(self, handlers: Mapping[Topic, Registration]) -> None:
        """Add the handlers of a `membership` block."""
        self.in_blocks.update(handlers)

    def remove_block(self, handlers: Mapping[Topic, Registration]) -> None:
        """Remove those of a block's handlers that no later block has replaced."""
        for topic, registration in handlers.items():
            if self.in_blocks.get(topic) is registration:
                self.in_blocks.pop(topic, None)

    @property
    def is_in_use(self) -> bool:
        """Whether a handler exists, or one that was removed may still run."""
        return self._has_served or bool(self.registered or self.in_blocks)

    def find(self, topic: Topic) -> Registration | None:
        """Return the handler that a request for this topic gets now."""
        block = self.in_blocks.get(topic)
        is_active = block is not None and not (block.has_ended and block.has_ended())
        return block if is_active else self.registered.get(topic)

    def start(self, handler: Registration, request: InboundRequest) -> None:
        """Start a handler without blocking the gossip loop."""
        self._has_served = True
        self._run(handler.function, request)
