import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;

/** HOST PORT USER PASSWORD: stores patterns through an admin port, and fails if one is changed. */
public class AdminPort {
    private static final String[] PATTERNS = {"^SELECT\\s\\d+", "it's \"é\"\n", "plain"};

    public static void main(String[] args) throws SQLException {
        String url = "jdbc:mysql://%s:%s/".formatted(args[0], args[1]);
        try (Connection db = DriverManager.getConnection(url, args[2], args[3])) {
            PreparedStatement store = db.prepareStatement("REPLACE INTO mysql_query_rules (rule_id, match_pattern) VALUES (999, ?)");
            PreparedStatement find = db.prepareStatement("SELECT match_pattern, typeof(match_pattern) FROM mysql_query_rules WHERE match_pattern = ?");
            for (String pattern : PATTERNS) {
                store.setString(1, pattern);
                store.execute();
                find.setString(1, pattern);
                ResultSet found = find.executeQuery();
                if (!found.next() || !found.getString(1).equals(pattern) || !found.getString(2).equals("text")) {
                    throw new AssertionError(pattern + " is not stored as that text");
                }
            }
            db.createStatement().execute("DELETE FROM mysql_query_rules WHERE rule_id = 999");
        }
    }
}
