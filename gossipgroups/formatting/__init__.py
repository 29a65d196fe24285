"""Text, tables and JSON rows for the command line, the web application and the admin socket."""
