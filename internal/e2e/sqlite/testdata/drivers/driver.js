// driver.js MODULE DB: runs each line of its input as SQL, and prints "ok" or the error.
const [name, path] = process.argv.slice(2);
const driver = require(name);
const Database = driver.DatabaseSync ?? driver.Database ?? driver;

const db = new Database(path);
require("node:readline").createInterface({ input: process.stdin }).on("line", (line) => {
  try {
    db.exec(line);
    console.log("ok");
  } catch (error) {
    console.log(error.message);
  }
});
