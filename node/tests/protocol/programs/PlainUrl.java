import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;

/** HOST PORT USER PASSWORD: logs in with MariaDB's driver at its defaults, which verify the certificate. */
public class PlainUrl {
    public static void main(String[] args) throws SQLException {
        String url = "jdbc:mariadb://%s:%s/".formatted(args[0], args[1]);
        try (Connection db = DriverManager.getConnection(url, args[2], args[3])) {
            ResultSet answer = db.createStatement().executeQuery("SELECT 6 * 7");
            answer.next();
            System.out.println(answer.getInt(1));
        }
    }
}
