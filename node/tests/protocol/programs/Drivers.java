import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/** USER PASSWORD FILE ADDRESS...: prints one line for each address, with what the drivers get. */
public class Drivers {
    private static final String[] URLS = {
        "jdbc:mysql://%s/demo?useCompression=true&allowLoadLocalInfile=true&useServerPrepStmts=true",
        "jdbc:mariadb://%s/demo?useCompression=true&useServerPrepStmts=true&sslMode=disable",
        "jdbc:mariadb://%s/demo?useBulkStmts=true&sslMode=disable",
    };

    public static void main(String[] args) throws IOException, SQLException {
        // MariaDB's driver refuses a name with a quote.
        File file = File.createTempFile("rows", ".tsv");
        file.deleteOnExit();
        Files.write(file.toPath(), Files.readAllBytes(Path.of(args[2])));
        for (int at = 3; at < args.length; at++) {
            for (String url : URLS) {
                String target = url.formatted(args[at]) + "&allowPublicKeyRetrieval=true&socketTimeout=120000";
                // With compression, MariaDB's driver fails to send a large file to a server, too.
                String loader = url.contains("mariadb") ? target.replace("Compression=true", "Compression=false") : target;
                try (Connection db = DriverManager.getConnection(loader, args[0], args[1])) {
                    load(db.createStatement(), file.getPath());
                }
                try (Connection db = DriverManager.getConnection(target, args[0], args[1])) {
                    check(db);
                }
            }
            System.out.println();
        }
    }

    private static void load(Statement plain, String file) throws SQLException {
        plain.execute("TRUNCATE loaded");
        show("loaded", plain.executeUpdate("LOAD DATA LOCAL INFILE '" + file + "' INTO TABLE loaded"));
    }

    private static void check(Connection db) throws SQLException {
        Statement plain = db.createStatement();
        show("rows", hash(plain.executeQuery("SELECT * FROM loaded ORDER BY id LIMIT 600")));

        plain.execute("TRUNCATE loaded");
        PreparedStatement insert = db.prepareStatement("INSERT INTO loaded VALUES (?, ?)");
        for (int round = 0; round < 2; round++) {
            for (int id = 0; id < 20; id++) {
                insert.setInt(1, round * 20 + id);
                insert.setString(2, id % 7 == 0 ? null : "v".repeat(id * 400));
                insert.addBatch();
            }
            show("batch", insert.executeBatch().length);
        }
        show("rows", hash(plain.executeQuery("SELECT * FROM loaded ORDER BY id")));

        plain.execute("TRUNCATE loaded");
        for (int id : new int[] {1, 2, 1}) {
            insert.setInt(1, id);
            insert.setString(2, "v");
            insert.addBatch();
        }
        try {
            insert.executeBatch();
        } catch (BatchUpdateException error) {
            ResultSet count = plain.executeQuery("SELECT COUNT(*) FROM loaded");
            count.next();
            show("failed batch left", count.getInt(1));
        }
    }

    private static int hash(ResultSet rows) throws SQLException {
        StringBuilder all = new StringBuilder();
        while (rows.next()) {
            all.append(rows.getInt(1)).append(rows.getString(2));
        }
        return all.toString().hashCode();
    }

    private static void show(String what, int value) {
        System.out.print(what + " " + value + ", ");
    }
}
