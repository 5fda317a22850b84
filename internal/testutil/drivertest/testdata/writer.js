const { Client } = require("pg");

const [dsn, first, clients, pause] = process.argv.slice(1);

async function client(n) {
  let conn = null;
  for (let row = Number(first) + n * 1e6 + 1; ; row++) {
    let line = `ack ${row}`;
    try {
      if (!conn) {
        conn = new Client({ connectionString: dsn });
        conn.on("error", () => {}); // the next query fails too
        await conn.connect();
      }
      await conn.query("BEGIN");
      await conn.query("INSERT INTO public.written VALUES ($1)", [row]);
      await conn.query("COMMIT");
    } catch (e) {
      line = `error ${row} ${JSON.stringify(e.message)}`;
    }
    console.log(line);
    if (n % 2 || line.startsWith("error")) {
      conn.end().catch(() => {});
      conn = null;
    }
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

for (let n = 0; n < clients; n++) client(n);
