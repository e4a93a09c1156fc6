//! The migration recipe with real migration tools, which these tests download.

use crate::support::TestDir;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::tool::Tool;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const POM: &str = "<project><modelVersion>4.0.0</modelVersion>
<groupId>test</groupId><artifactId>app</artifactId><version>1</version>
<build><plugins><plugin>
  <groupId>org.flywaydb</groupId><artifactId>flyway-maven-plugin</artifactId><version>10.22.0</version>
  <configuration><locations><location>filesystem:sql</location></locations></configuration>
  <dependencies>
    <dependency><groupId>org.flywaydb</groupId><artifactId>flyway-mysql</artifactId><version>10.22.0</version></dependency>
    <dependency><groupId>org.mariadb.jdbc</groupId><artifactId>mariadb-java-client</artifactId><version>3.4.1</version></dependency>
  </dependencies>
</plugin></plugins></build></project>";

fn shell(dir: &TestDir, script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(dir.path(""));
    shell
}

/// Starts two instances of a service as in the recipe, migrating by `script`. Returns their output.
fn start_instances(dir: &TestDir, url: &str, script: &str) -> String {
    let recipes = include_str!("../../../../docs/guides/recipes.md");
    let line = recipes
        .lines()
        .find(|line| line.starts_with("leasehold run migrate"))
        .unwrap();
    let line = line.replacen("leasehold", env!("CARGO_BIN_EXE_leasehold"), 1);
    for (name, text) in [("migrate.sh", script), ("server", "echo serving")] {
        fs::write(dir.path(name), format!("#!/bin/sh\n{text}\n")).unwrap();
        fs::set_permissions(dir.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    fs::write(dir.path("url"), url).unwrap();
    let line = line.replace("/etc/leasehold/url", "url");
    let output = shell(dir, &format!("exec 2>&1; ({line}) & ({line}) & wait"))
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn flyway_on_mysql_needs_separate_lock_database() {
    Tool::Maven.require();
    let dir = TestDir::new();
    let server = MysqlServer::start();
    server.query("CREATE DATABASE leasehold; CREATE DATABASE app; CREATE DATABASE shared");
    fs::create_dir(dir.path("sql")).unwrap();
    fs::write(
        dir.path("sql/V1__orders.sql"),
        "CREATE TABLE orders (id int);",
    )
    .unwrap();
    fs::write(dir.path("pom.xml"), POM).unwrap();
    let flyway = |database: &str| {
        let url = format!("jdbc:mariadb://127.0.0.1:{}/{database}", server.port());
        format!("mvn -B -q flyway:migrate -Dflyway.user=root -Dflyway.url={url}")
    };

    let output = start_instances(&dir, &server.url("leasehold"), &flyway("app"));
    assert_eq!(output.matches("serving").count(), 2, "{output}");
    assert_eq!(
        server.query("SHOW TABLES IN app"),
        ["flyway_schema_history", "orders"]
    );

    let output = start_instances(&dir, &server.url("shared"), &flyway("shared"));
    assert!(
        output.contains("non-empty schema") && !output.contains("serving"),
        "{output}"
    );
    assert!(output.contains("in the empty database shared"), "{output}");
}

const REVISION: &str = "from alembic import op
revision, down_revision = '1', None
def upgrade():
    op.execute('CREATE TABLE orders (id int)')
";

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn alembic_migrates_postgres_database_with_locks() {
    Tool::Python.require();
    let dir = TestDir::new();
    let server = PostgresServer::start();
    let url = server.url().replace("postgres://", "postgresql+pg8000://");
    let install = format!(
        "python3 -m venv env; env/bin/pip -q install alembic==1.14.0 pg8000==1.31.2; env/bin/alembic init steps
         sed -i 's|^sqlalchemy.url.*|sqlalchemy.url = {url}|' alembic.ini"
    );
    let installed = shell(&dir, &install).output().unwrap();
    assert!(installed.status.success(), "{installed:?}");
    fs::write(dir.path("steps/versions/1.py"), REVISION).unwrap();

    let output = start_instances(&dir, &server.url(), "env/bin/alembic upgrade head");

    let counts = ["Running upgrade", "serving", "warning"].map(|text| output.matches(text).count());
    assert_eq!(counts, [1, 2, 0], "{output}");
    let tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'public' ORDER BY 1";
    assert_eq!(server.query(tables), ["alembic_version", "orders"]);
}
