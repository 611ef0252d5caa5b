import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;

/**
 * Runs each text as the first statement of a transaction, which pgjdbc sends in one batch with the
 * BEGIN. Prints the SQLSTATE, and the rows of `lost` if the session goes on.
 */
public class FirstStatement {
    public static void main(String[] arguments) throws SQLException {
        for (int i = 1; i < arguments.length; i++) {
            try (Connection connection = DriverManager.getConnection(arguments[0], "demo", "demo")) {
                connection.setAutoCommit(false);
                try {
                    connection.prepareStatement(arguments[i]).execute();
                } catch (SQLException error) {
                    System.out.print(error.getSQLState() + " ");
                }
                System.out.println(rowsAfterRollback(connection));
            }
        }
    }

    static String rowsAfterRollback(Connection connection) {
        try {
            connection.rollback();
            var rows = connection.createStatement().executeQuery("SELECT count(*) FROM lost");
            rows.next();
            return rows.getString(1);
        } catch (SQLException error) {
            return "closed";
        }
    }
}
