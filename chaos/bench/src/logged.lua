
-- Follows a sysbench test. Logs each of the test's events in the format of `pgbench --log`, and
-- ends the run once the file `stop` exists. An event may return the number of its script.
-- With BENCH_INTERVAL, a thread's events are due at random times, as with `pgbench --rate`, and are
-- timed from then. The variable has the mean interval in microseconds.
local ffi = require("ffi")
ffi.cdef([[
  typedef struct { long seconds; long nanos; } logged_time;
  int clock_gettime(int clock, logged_time *time);
  int usleep(unsigned micros);
]])

local CLOCK_REALTIME, STOP_CHECK_MICROS = 0, 20000
local directory, time = os.getenv("BENCH_DIRECTORY"), ffi.new("logged_time")
local test_init, test_event, test_done = thread_init, event, thread_done
local interval = tonumber(os.getenv("BENCH_INTERVAL") or "")
local log, next_check, due

local function now_micros()
  ffi.C.clock_gettime(CLOCK_REALTIME, time)
  return tonumber(time.seconds) * 1e6 + math.floor(tonumber(time.nanos) / 1e3)
end

function thread_init(thread)
  log = assert(io.open(directory .. "/log." .. thread, "w"))
  test_init(thread)
end

function event(thread)
  local sent = now_micros()
  if interval then
    due = (due or sent) + math.floor(-interval * math.log(1 - sysbench.rand.uniform_double()))
    ffi.C.usleep(math.max(due - sent, 0))
    sent = due
  end
  local script = test_event(thread) or 0
  local ended = now_micros()
  log:write(string.format("0 0 %d %d %d %d\n", ended - sent, script, math.floor(ended / 1e6), ended % 1e6))
  if not next_check then
    -- The first line tells the benchmark that all clients have logged in.
    log:flush()
  elseif ended < next_check then
    return false
  end
  next_check = ended + STOP_CHECK_MICROS
  return io.open(directory .. "/stop") ~= nil
end

function thread_done(thread)
  log:close()
  test_done(thread)
end
