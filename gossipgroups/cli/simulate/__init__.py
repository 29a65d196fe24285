"""The scenario simulator, `gossipgroups simulate`. It needs the `cli` extra and has no public names.

- Input: `options` and `document` build a `scenario`, with the help of `faults` and `values`.
- The run: `run` plays it on a `network`, with one of the `programs` on every host, and notes its `waits`.
  The scenario's settings reach a user's program as `variables`.
- Figures: `observer` passes the recorder's entries to `views` and `jobs`, and returns a `result`.
- Output: `output` and `run_page`, with the tables of `formatting`.
"""
