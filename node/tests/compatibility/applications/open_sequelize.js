// open_sequelize.js DIALECT HOST PORT SQL: opens one connection as Sequelize does, and prints the
// value that SQL selects on it.
const { QueryTypes, Sequelize } = require("sequelize");

const [dialect, host, port, sql] = process.argv.slice(2);

async function main() {
  const options = { dialect, host, port, logging: false, pool: { max: 1 } };
  const sequelize = new Sequelize("demo", "demo", "demo", options);
  await sequelize.authenticate();
  const [row] = await sequelize.query(sql, { type: QueryTypes.SELECT });
  console.log(String(Object.values(row)[0]));
  await sequelize.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
