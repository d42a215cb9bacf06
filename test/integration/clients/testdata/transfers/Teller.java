import io.github.fencelock.Fencelock;
import io.github.fencelock.LostAtEndException;
import io.github.fencelock.StaleException;
import io.github.fencelock.UncertainException;
import io.github.fencelock.jdbc.SqlFence;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import org.postgresql.ds.PGSimpleDataSource;

/** Java's teller. transfers_test.go describes its commands. */
public record Teller(Fencelock locks, SqlFence fence, Scanner input) {
    private static final List<String> ACCOUNTS = List.of("\uff21", "\ud83d\udd12");

    public static void main(String[] args) throws Exception {
        var source = new PGSimpleDataSource();
        source.setUrl("jdbc:" + System.getenv("DATABASE_URL"));
        Fencelock locks = Fencelock.fromEnvironment()
                .endpoints(args[0].split(","))
                .ttl(Duration.ofSeconds(Long.parseLong(args[1])))
                .build();
        new Teller(locks, SqlFence.of(source), new Scanner(System.in)).serve();
    }

    void serve() throws Exception {
        while (input.hasNext()) {
            try {
                transfer(input.nextInt(), input.nextInt(), input.next());
                System.out.println("ok");
            } catch (LostAtEndException e) {
                System.out.println("completed");
            } catch (StaleException e) {
                System.out.println("lost");
            } catch (UncertainException e) {
                System.out.println("uncertain");
            }
        }
    }

    void transfer(int amount, int source, String stop) throws Exception {
        String from = ACCOUNTS.get(source);
        String to = ACCOUNTS.get(1 - source);
        locks.runWithLocks(List.of("orders/" + from, "orders/" + to), Duration.ofHours(1), held -> {
            reach("locked", stop);
            fence.runTransaction(held, db -> {
                int fromBalance = read(db, from);
                int toBalance = read(db, to);
                reach("read", stop);

                try (var statement = db.createStatement()) {
                    String write = "UPDATE accounts SET balance = %s WHERE id = '%s'";
                    statement.execute(write.formatted(fromBalance - amount, from));
                    statement.execute(write.formatted(toBalance + amount, to));
                    statement.execute("INSERT INTO ledger VALUES (" + amount + ")");
                }
            });
            reach("committed", stop);
        });
    }

    void reach(String stage, String stop) {
        if (stage.equals(stop)) {
            System.out.println("reached");
            input.next();
        }
    }

    static int read(Connection db, String id) throws SQLException {
        try (var statement = db.createStatement();
                var rows = statement.executeQuery("SELECT balance FROM accounts WHERE id = '" + id + "'")) {
            rows.next();
            return rows.getInt(1);
        }
    }
}
