"""Starts, awaits and stops Capstan and Redis servers for all Python suites. A suite adds `tests/` to `sys.path` to import it."""
