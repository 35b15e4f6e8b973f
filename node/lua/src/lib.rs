//! The Lua 5.1 interpreter of scripts and functions: its sandbox, its libraries, and the conversions to and from RESP.
