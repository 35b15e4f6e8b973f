-- Builds the world that scripts see: the Lua half. `sandbox.rs` is the other half and passes `native`.
--
-- Scripts never hold the real globals or a real library table. They get empty proxies that forward reads and refuse writes,
-- so nothing that one script does can reach the next. The functions that bypass metatables are wrapped here to know proxies.
-- Each wrapped function is held in a local of its own name, because Lua's messages take the name from the caller.

local native = ...
local caught, locate, compile, work = native.caught, native.locate, native.compile, native.work
local error, next, pairs, select, tostring, type = error, next, pairs, select, tostring, type
local collectgarbage, pcall, xpcall = collectgarbage, pcall, xpcall
local rawget, rawset, setmetatable = rawget, rawset, setmetatable
local concat, insert = table.concat, table.insert
local create, resume, wrap = coroutine.create, coroutine.resume, coroutine.wrap

-- Read-only tables

local behind = {} -- The real table of each proxy.

local function refuse_write()
  error("Attempt to modify a readonly table", 2)
end

local function freeze(real, shown_metatable)
  local metatable = { __index = real, __newindex = refuse_write, __metatable = shown_metatable or false }
  local proxy = setmetatable({}, metatable)
  behind[proxy] = real
  return proxy, metatable
end

local function strict(real)
  return setmetatable(real, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
  })
end

local globals = {}
local environment, environment_metatable = freeze(globals, (freeze({})))

for _, name in pairs({
  "_VERSION", "assert", "error", "gcinfo", "getmetatable", "ipairs", "next", "rawequal", "select", "tonumber",
  "tostring", "type", "unpack",
}) do
  globals[name] = _G[name]
end

function globals.rawget(t, ...)
  return rawget(behind[t] or t, ...)
end

function globals.rawset(t, ...)
  if behind[t] then error("Attempt to modify a readonly table", 0) end
  return rawset(t, ...)
end

function globals.setmetatable(t, ...)
  if behind[t] then error("Attempt to modify a readonly table", 0) end
  return setmetatable(t, ...)
end

function table.insert(t, ...)
  if behind[t] then error("Attempt to modify a readonly table", 0) end
  return insert(t, ...)
end

local function next_behind(proxy, key)
  return next(behind[proxy], key)
end

function globals.pairs(t)
  if behind[t] then return next_behind, t, nil end
  return pairs(t)
end

-- Catching errors. Each way to catch one raises it again if the script must end.

local function admit(problem)
  local seen, halted = caught(problem)
  if halted then error(seen, 0) end
  return seen
end

local function after_catch(ok, ...)
  if ok then return ok, ... end
  return false, admit((...))
end

local function after_pcall(ok, ...)
  if ok then return ok, ... end
  local problem = admit((...))
  -- Scripts from before Redis 7 expect the error of a command as a string.
  local text = type(problem) == "table" and rawget(problem, "err")
  if type(text) == "string" then return false, text end
  return false, problem
end

function globals.pcall(...)
  return after_pcall(pcall(...))
end

function globals.xpcall(body, ...)
  if select("#", ...) == 0 then error("bad argument #2 to 'xpcall' (value expected)") end
  local handler = ...
  return after_catch(xpcall(body, function(problem)
    -- After an error from the hook, Lua runs the handler without hooks, where nothing could stop it.
    local seen, halted = caught(problem)
    if halted then return seen end
    return handler(seen)
  end))
end

function coroutine.resume(...)
  return after_catch(resume(...))
end

-- Each coroutine counts its instructions from zero, so many short ones would never reach the hook.
local COROUTINE_WORK = 250

function coroutine.create(body)
  work(COROUTINE_WORK)
  return create(body)
end

function coroutine.wrap(body)
  work(COROUTINE_WORK)
  return wrap(body)
end

-- Functions that are unsafe as Lua ships them

local function check_text(value, n, name)
  local kind = type(value)
  if kind ~= "string" and kind ~= "number" then
    error("bad argument #" .. n .. " to '" .. name .. "' (string expected, got " .. kind .. ")")
  end
end

local function compile_chunk(source, name)
  local chunk, problem = compile(source, name, environment)
  if chunk then return chunk end
  return nil, problem
end

function globals.loadstring(source, name)
  check_text(source, 1, "loadstring")
  return compile_chunk(source, name or source)
end

-- The reader runs to its end first, so that no script code runs while the parser does.
function globals.load(reader, name)
  if type(reader) ~= "function" then
    error("bad argument #1 to 'load' (function expected, got " .. type(reader) .. ")")
  end
  local pieces, length = {}, 0
  while length <= native.SOURCE_MAX do
    local ok, piece = after_catch(pcall(reader))
    if not ok then return nil, piece end
    if piece == nil or piece == "" then break end
    if type(piece) == "number" then piece = tostring(piece) end
    if type(piece) ~= "string" then return nil, "reader function must return a string" end
    pieces[#pieces + 1], length = piece, length + #piece
  end
  return compile_chunk(concat(pieces), name or "=(load)")
end

-- The collector's settings would outlive the script, so they stay as they are.
local fixed_settings = { stop = 0, restart = 0, setpause = 200, setstepmul = 200 }

function globals.collectgarbage(option, size)
  if fixed_settings[option] then return fixed_settings[option] end
  if option ~= "count" then work(1000) end
  return collectgarbage(option, size)
end

local search = native.search

function string.gmatch(subject, pattern)
  check_text(subject, 1, "gmatch")
  check_text(pattern, 2, "gmatch")
  local offset = 0
  local function advance(next_offset, ...)
    offset = next_offset
    return ...
  end
  return function()
    if offset then return advance(search(subject, pattern, offset)) end
  end
end
string.gfind = string.gmatch

-- The globals

for name, library in pairs({
  string = string, table = table, math = math, coroutine = coroutine, redis = native.redis,
}) do
  globals[name] = freeze(library)
end
for name, library in pairs(native.libraries) do
  globals[name] = freeze(library)
end
globals.server, globals._G = globals.redis, environment
strict(globals)

-- Strings are the only basic type with a metatable, and all scripts share it (CVE-2025-46818).
getmetatable("").__metatable = freeze({ __index = globals.string })

local redis_for_loading = freeze(strict(native.redis_for_loading))
local globals_for_loading = strict({ redis = redis_for_loading, server = redis_for_loading })

-- The ways in

-- `xpcall` passes no arguments, and these save a closure for each run.
local callback, callback_keys, callback_arguments

-- Keeps only the first result.
local function call_function()
  return (callback(callback_keys, callback_arguments))
end

local function run_script(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local ok, result = xpcall(script, locate)
  globals.KEYS, globals.ARGV = nil, nil
  return ok, result
end

local function run_function(body, keys, arguments)
  callback, callback_keys, callback_arguments = body, keys, arguments
  local ok, result = xpcall(call_function, locate)
  callback, callback_keys, callback_arguments = nil, nil, nil
  return ok, result
end

local function run_library(body)
  environment_metatable.__index, behind[environment] = globals_for_loading, globals_for_loading
  local ok, result = xpcall(body, locate)
  environment_metatable.__index, behind[environment] = globals, globals
  return ok, result
end

return environment, run_script, run_function, run_library
