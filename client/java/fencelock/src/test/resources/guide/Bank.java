import io.github.fencelock.Fencelock;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.jdbc.SqlFence;
import java.sql.Connection;
import java.sql.SQLException;
import org.postgresql.ds.PGSimpleDataSource;

void main() throws Exception {
    var dataSource = new PGSimpleDataSource();
    dataSource.setUrl("jdbc:" + System.getenv("DATABASE_URL"));
    SqlFence fence = SqlFence.of(dataSource);
    Duration wait = Duration.ofSeconds(30);

    try (Fencelock locks = Fencelock.fromEnvironment().build()) {
        TokenHolder stale = locks.withLock("accounts/42", wait, lock -> TokenHolder.of(lock.name(), lock.token()));

        // This is how you normally write.
        locks.withLock("accounts/42", wait, lock -> fence.transaction(lock, db -> setBalance(db, 500)));

        try {
            fence.transaction(stale, db -> setBalance(db, 0));
        } catch (StaleException e) {
            IO.println("refused: " + e.getMessage());
        }
    }
}

int setBalance(Connection db, int balance) throws SQLException {
    try (var update = db.prepareStatement("UPDATE accounts SET balance = ? WHERE id = 42")) {
        update.setInt(1, balance);
        return update.executeUpdate();
    }
}
