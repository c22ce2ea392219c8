import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.Statement;
import org.postgresql.PGConnection;
import org.postgresql.PGNotification;

/** Listen with JDBC and print the notifications from another connection: java -cp DRIVER Listen.java PORT. */
public class Listen {
    public static void main(String[] arguments) throws Exception {
        String url = "jdbc:postgresql://127.0.0.1:" + arguments[0] + "/postgres?user=postgres";
        try (Connection listener = DriverManager.getConnection(url);
                Connection sender = DriverManager.getConnection(url);
                Statement listening = listener.createStatement();
                Statement sending = sender.createStatement()) {
            listening.execute("LISTEN news");
            sending.execute("NOTIFY news, 'one'");
            sending.execute("SELECT pg_notify('news', 'two')");
            int count = 0;
            while (count < 2) {
                for (PGNotification heard : listener.unwrap(PGConnection.class).getNotifications(60_000)) {
                    System.out.println(heard.getName() + " " + heard.getParameter());
                    count++;
                }
            }
        }
    }
}
