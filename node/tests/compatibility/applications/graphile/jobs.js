// jobs.js HOST PORT: starts graphile-worker on a database without its schema, and runs three jobs.
const { Logger, run } = require("graphile-worker");

const [host, port] = process.argv.slice(2);
const JOBS = 3;

async function main() {
  const done = [];
  let finish;
  const finished = new Promise((resolve) => (finish = resolve));
  const runner = await run({
    connectionString: `postgres://demo:demo@${host}:${port}/demo`,
    concurrency: 2,
    noHandleSignals: true,
    logger: new Logger(() => (level, message) => level === "error" && console.log(message)),
    taskList: {
      note: ({ number }) => {
        if (done.push(number) === JOBS) finish();
      },
    },
  });
  for (let number = 1; number <= JOBS; number++) await runner.addJob("note", { number });
  await Promise.race([finished, runner.promise]);
  await runner.stop();
  console.log(done.sort().join(" "));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
