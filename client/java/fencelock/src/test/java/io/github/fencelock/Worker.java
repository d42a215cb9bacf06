package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.fencelock.jdbc.SqlFence;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.Map;
import org.postgresql.ds.PGSimpleDataSource;

/** The worker of the Java client. test/internal/workers describes its commands. */
public final class Worker {
    private static final Map<Class<?>, String> OUTCOMES = Map.of(
            LockedException.class, "locked",
            LostAtEndException.class, "lost",
            StaleException.class, "lost",
            FenceLostException.class, "gone",
            UncertainException.class, "uncertain",
            UnavailableException.class, "unavailable");

    private final BufferedReader in = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    private final Fencelock client;
    private RenewedLock lock;
    private SqlFence fence;
    private Connection transaction;

    /** Ends the work of a transaction. */
    private static final class Rollback extends RuntimeException {}

    private Worker(Fencelock client) {
        this.client = client;
    }

    public static void main(String[] args) throws IOException {
        Duration ttl = Duration.ofSeconds(Long.parseLong(args[1]));
        new Worker(Fencelock.fromEnvironment()
                        .endpoints(args[0].split(","))
                        .ttl(ttl)
                        .build())
                .serve();
    }

    /** Answers commands until the input ends, or one of them is "rollback". */
    private void serve() throws IOException {
        for (String line = in.readLine(); line != null && !line.equals("rollback"); line = in.readLine()) {
            try {
                System.out.println("ok " + run(line.split(" "), line.substring(line.indexOf(' ') + 1)));
            } catch (Rollback e) {
                System.out.println("ok");
            } catch (Exception e) {
                String outcome = OUTCOMES.getOrDefault(e.getClass(), "failed");
                System.out.println(outcome + " " + e.toString().replace('\n', ' '));
            }
        }
    }

    private String run(String[] words, String rest) throws Exception {
        switch (words[0]) {
            case "lock" -> {
                lock = client.unfenced().lock(words[1], Duration.ofSeconds(Long.parseLong(words[2])));
                return lock.sequencer();
            }
            case "get" -> {
                return new String(lock.records().get(words[1]).orElse(new byte[0]), UTF_8);
            }
            case "unlock" -> lock.close();
            case "put" -> lock.records().put(words[1], words[2].getBytes(UTF_8));
            case "check" -> lock.check();
            case "await-end" -> lock.ended().toCompletableFuture().join();
            case "connect" -> {
                PGSimpleDataSource source = new PGSimpleDataSource();
                source.setUrl(Rig.jdbcUrl(rest));
                fence = SqlFence.of(source);
            }
            case "begin" -> fence.transaction(lock, this::serveIn);
            case "execute" -> execute(transaction, rest);
            case "transact" -> fence.transaction(lock, connection -> execute(connection, rest));
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        }
        return "";
    }

    private Void serveIn(Connection connection) {
        transaction = connection;
        System.out.println("ok");
        try {
            serve();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        throw new Rollback();
    }

    private static boolean execute(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return statement.execute(sql);
        }
    }
}
