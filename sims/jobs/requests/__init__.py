"""Searches random schedules for violations of the guarantees of `ask_owner`, and of the drain at a stop.

Three members run shards, and the permanent one also sends requests. Some handlers send one of their own. In a
quarter of the schedules, the handlers of one key hang. Under any faults:

- `owner`: a handler starts only while its process runs the shard;
- `once`: it runs at most once per call;
- `outcome`: each call ends by its timeout, with its handler's value or with a truthful `may_have_run`;
- `neighbours`: no request for another key fails because the handler's slots are taken;
- `recovery`: every shard is served again after the faults.

If members only stop, start, leave and join:

- `lost`: no request fails, nor does a plain one whose handler has started;
- `handover`: a job outlasts its handlers, and two processes never serve a shard at the same time.
"""
