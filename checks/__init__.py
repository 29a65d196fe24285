"""`python -m checks` runs every check and measurement that a change has outdated.

`tasks.py` lists them with their inputs. CONTRIBUTING.md describes the command.
"""
