"""The commands behind the gate, the search and the published figures. `tox.ini` calls them."""
