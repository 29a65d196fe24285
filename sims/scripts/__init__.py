"""What all scripts share, so that a newcomer knows how long a run takes, and what it needs.

`catalogue` lists the scripts and their quick forms, `command` gives a click command `--quick` and a way to
resume, and `extras` names missing packages. Only `command` needs more than the standard library.
"""
