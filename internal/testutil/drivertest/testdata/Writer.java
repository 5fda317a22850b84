import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;

public class Writer {
    public static void main(String[] args) {
        for (int i = 0; i < Integer.parseInt(args[2]); i++) {
            int n = i;
            new Thread(() -> client(args[0], Long.parseLong(args[1]) + n * 1_000_000L, n % 2 == 1, Long.parseLong(args[3]))).start();
        }
    }

    static void client(String dsn, long row, boolean reconnect, long pause) {
        var login = new Properties();
        login.setProperty("password", System.getenv("PGPASSWORD"));
        for (Connection conn = null; ; LockSupport.parkNanos(pause * 1_000_000)) {
            String line = "ack " + ++row;
            try {
                if (conn == null) {
                    conn = DriverManager.getConnection(dsn, login);
                    conn.setAutoCommit(false);
                }
                try (var insert = conn.prepareStatement("INSERT INTO public.written VALUES (?)")) {
                    insert.setLong(1, row);
                    insert.executeUpdate();
                }
                conn.commit();
            } catch (SQLException e) {
                line = "error " + row + " " + e.toString().replace('\n', ' ');
            }
            System.out.println(line);
            if (conn != null && (reconnect || line.startsWith("error"))) {
                try {
                    conn.close();
                } catch (SQLException ignored) {
                }
                conn = null;
            }
        }
    }
}
