"""Text and JSON output shared by the command line, the web application and the admin socket."""
