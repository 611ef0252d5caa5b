import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Scanner;

/**
 * For each line "URL|readOnly|query" of its input, runs the query twice in one transaction, by the
 * calls of Spring's DataSourceTransactionManager, and then writes on the same connection. Prints
 * the query's first values, or its SQLSTATE.
 */
public class Transactions {
    public static void main(String[] args) throws SQLException {
        var input = new Scanner(System.in);
        while (input.hasNextLine()) {
            var parts = input.nextLine().split("\\|");
            try (var connection = DriverManager.getConnection(parts[0], "ann", "ann")) {
                var result = transaction(connection, Boolean.parseBoolean(parts[1]), parts[2]);
                connection.createStatement().executeUpdate("UPDATE accounts SET balance = 100");
                System.out.println(result);
            }
        }
    }

    static String transaction(Connection connection, boolean readOnly, String query) throws SQLException {
        if (readOnly) connection.setReadOnly(true);
        connection.setAutoCommit(false);
        try {
            var result = first(connection, query) + "," + first(connection, query);
            connection.commit();
            return result;
        } catch (SQLException error) {
            connection.rollback();
            return error.getSQLState();
        } finally {
            connection.setAutoCommit(true);
            if (readOnly) connection.setReadOnly(false);
        }
    }

    static String first(Connection connection, String query) throws SQLException {
        try (var statement = connection.prepareStatement(query); var rows = statement.executeQuery()) {
            rows.next();
            return rows.getString(1);
        }
    }
}
