package shop;

import dev.leasehold.testkit.Ports;
import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.springframework.util.FileSystemUtils;

/** The databases of the tests. A server starts at its first use, and stops with the JVM. */
public enum Database {
  POSTGRESQL,
  MARIADB,
  /** The server of {@link #MARIADB}, in sessions that ignore {@code CHECK} constraints. */
  MARIADB_WITHOUT_CHECKS,
  H2;

  private static final boolean IS_ROOT = System.getProperty("user.name").equals("root");
  private static final AtomicInteger DATABASES = new AtomicInteger();

  /** The server's URL, with a placeholder for the database. */
  private String urlFormat;

  /** Returns the URL of a new, empty database. */
  public synchronized String create() throws Exception {
    if (this == MARIADB_WITHOUT_CHECKS) {
      return MARIADB.create() + "&sessionVariables=check_constraint_checks=0";
    }

    String name = "shop" + DATABASES.incrementAndGet();
    if (this == H2) {
      return "jdbc:h2:mem:" + name + ";DB_CLOSE_DELAY=-1;LOCK_TIMEOUT=60000";
    }

    if (urlFormat == null) {
      Path directory = Files.createTempDirectory("database");
      urlFormat = this == POSTGRESQL ? startPostgresql(directory) : startMariadb(directory);
    }

    try (Connection connection = DriverManager.getConnection(urlFormat.formatted(""))) {
      connection.createStatement().execute("create database " + name);
    }
    return urlFormat.formatted(name);
  }

  private static String startPostgresql(Path directory) throws Exception {
    int port = Ports.freePort();
    File newest = Collections.max(List.of(new File("/usr/lib/postgresql").listFiles()));
    String user = IS_ROOT ? "setpriv --reuid=postgres --regid=postgres --clear-groups " : "";
    String programs = user + newest + "/bin/";

    serve(
        directory,
        (IS_ROOT ? "chown postgres . && " : "")
            + programs
            + "initdb -A trust -N -E UTF8 -U postgres data",
        programs + "postgres -D data -F -k '' -h 127.0.0.1 -p " + port,
        "ready to accept connections");
    return "jdbc:postgresql://127.0.0.1:" + port + "/%s?user=postgres";
  }

  private static String startMariadb(Path directory) throws Exception {
    int port = Ports.freePort();
    String options =
        " --no-defaults --datadir=\"$PWD/data\" --tmpdir=\"$PWD\" --innodb-log-file-size=16M"
            + " --innodb-flush-log-at-trx-commit=0"
            + (IS_ROOT ? " --user=root" : "");

    serve(
        directory,
        "mariadb-install-db" + options + " --auth-root-authentication-method=normal --skip-test-db",
        "mariadbd" + options + " --socket=s --bind-address=127.0.0.1 --port=" + port,
        "ready for connections");
    return "jdbc:mariadb://127.0.0.1:" + port + "/%s?user=root";
  }

  private static void serve(Path directory, String install, String command, String ready)
      throws Exception {
    Path log = directory.resolve("log");
    Process server =
        new ProcessBuilder("sh", "-c", install + " && exec " + command)
            .directory(directory.toFile())
            .redirectErrorStream(true)
            .redirectOutput(log.toFile())
            .start();
    Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(server, directory)));

    while (!Files.readString(log).contains(ready)) {
      if (server.waitFor(50, TimeUnit.MILLISECONDS)) {
        throw new IOException("server did not start: " + Files.readString(log));
      }
    }
  }

  private static void stop(Process server, Path directory) {
    server.destroy();
    server.onExit().completeOnTimeout(server, 20, TimeUnit.SECONDS).join().destroyForcibly();

    FileSystemUtils.deleteRecursively(directory.toFile());
  }
}
