//! Resolves the URL of any store without connecting, for tests.

use crate::engine::Context;
use crate::engines::{etcd, kubernetes, mysql, objects, postgres, redis, sqlite, zookeeper};
use crate::error::Error;
use crate::url::{Scheme, Url};

/// Returns where [`open`](crate::engines::open) would connect to. After a ` | `, most stores add
/// their login and other settings.
pub(crate) fn destination(url: &Url, context: &Context) -> Result<String, Error> {
    match url.scheme() {
        Scheme::Memory => Ok(url.text()),
        Scheme::Sqlite => sqlite::destination(url),
        Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster | Scheme::Redlock => {
            redis::destination(url)
        }
        Scheme::Postgres => postgres::destination(url),
        Scheme::MySql => mysql::destination(url),
        Scheme::Etcd => etcd::destination(url, context),
        Scheme::ZooKeeper => zookeeper::destination(url, context),
        Scheme::Objects => objects::destination(url),
        Scheme::Kubernetes => kubernetes::destination(url),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{ClientInfo, EventSender};
    use crate::engines::fallback;
    use crate::runtime::Runtime;

    /// A URL from a provider's console or another client, and its destination or part of its error.
    type UrlCase = (&'static str, Result<&'static str, &'static str>);

    const DATABASE_URLS: &[UrlCase] = &[
        // Neon, Supabase, Vercel, Heroku, Aiven, DigitalOcean, Cloud SQL and RDS.
        (
            "postgresql://app:pw@ep-cool-1.aws.neon.tech/neondb?sslmode=require&channel_binding=require",
            Ok("ep-cool-1.aws.neon.tech:5432/neondb"),
        ),
        (
            "postgresql://postgres.x:pw@aws-0.pooler.supabase.com:6543/postgres?pgbouncer=true&connection_limit=1",
            Ok("aws-0.pooler.supabase.com:6543/postgres"),
        ),
        (
            "postgres://default:pw@db.x.supabase.co:5432/postgres?sslmode=require&supa=base-pooler.x",
            Ok("db.x.supabase.co:5432/postgres"),
        ),
        (
            "postgres://u:pw@ec2-1.compute-1.amazonaws.com:5432/d1",
            Ok("ec2-1.compute-1.amazonaws.com:5432/d1"),
        ),
        (
            "postgres://avnadmin:pw@pg-1.aivencloud.com:12691/defaultdb?sslmode=require",
            Ok("pg-1.aivencloud.com:12691/defaultdb"),
        ),
        (
            "postgresql://doadmin:pw@db-1.ondigitalocean.com:25060/defaultdb?sslmode=require",
            Ok("db-1.ondigitalocean.com:25060/defaultdb"),
        ),
        (
            "postgres://app:pw@/app?host=/cloudsql/project:region:sql",
            Ok("/cloudsql/project:region:sql/.s.PGSQL.5432/app"),
        ),
        (
            "postgres://app:pw@db.x.rds.amazonaws.com/app?sslmode=verify-full&sslrootcert=/no/rds.pem",
            Err("/no/rds.pem"),
        ),
        // psql, Prisma, SQLAlchemy, Rails, pgx, node and Java.
        (
            "postgresql://app:pw@a,b:5433/app?target_session_attrs=read-write",
            Ok("a:5432/app, b:5433/app"),
        ),
        (
            "postgres:///app?host=a,b&port=5432,5433&user=app",
            Ok("a:5432/app, b:5433/app"),
        ),
        (
            "postgres://app:pw@h/app?port=6432&connect_timeout=5",
            Ok("h:6432/app"),
        ),
        ("postgres://app:p@ss@h/app", Ok("h:5432/app")),
        (
            "postgresql://app:pw@h/app?schema=public&pool_timeout=2",
            Ok("h:5432/app"),
        ),
        ("postgresql+asyncpg://app:pw@h/app", Ok("h:5432/app")),
        (
            "postgresql://h/app?encoding=unicode&pool=5&prepared_statements=false",
            Ok("h:5432/app"),
        ),
        (
            "postgres://app:pw@h/app?pool_max_conns=10",
            Ok("h:5432/app"),
        ),
        ("postgres://app:pw@h/app?ssl=true", Ok("h:5432/app")),
        (
            "postgres://app:pw@h/app?ssl=prefer",
            Err("expected on or off"),
        ),
        ("postgres://app:pw@h/app?SSLMode=Require", Ok("h:5432/app")),
        ("postgres://app:p@s/s@h/app", Ok("h:5432/app")),
        (
            "postgresql+psycopg://u:p@/app?host=a:1&host=b:2",
            Ok("a:1/app, b:2/app"),
        ),
        ("postgis://app:pw@h/app", Ok("h:5432/app")),
        (
            "postgresql://h/app?user=app&ApplicationName=x&prepareThreshold=0&tcpKeepAlive=true",
            Ok("h:5432/app"),
        ),
        (
            "postgres://app:pw@h/app?currentSchema=x",
            Err("the option \"currentSchema\""),
        ),
        ("postgres://app:pw@h/app?sslmode=prefer", Ok("h:5432/app")),
        ("postgres://app:pw@h/app?port=abc", Err("invalid port")),
        (
            "postgres://app:pw@h/app?hostaddr=abc",
            Err("invalid hostaddr"),
        ),
        (
            "postgres://app:pw@h/app?connect_timeout=5s",
            Err("invalid connect_timeout"),
        ),
        (
            "jdbc:postgresql://h/app?user=app&password=pw&currentSchema=x",
            Ok("h:5432/app"),
        ),
        (
            "jdbc:mysql://h/app?user=app&password=pw&useSSL=false",
            Ok("h:3306/app"),
        ),
        (
            "jdbc:sqlserver://h;password=pw",
            Err("this JDBC URL is not supported"),
        ),
        // Aiven, PlanetScale, TiDB and ClearDB.
        (
            "mysql://avnadmin:pw@mysql-1.aivencloud.com:12691/defaultdb?ssl-mode=REQUIRED",
            Ok("mysql-1.aivencloud.com:12691/defaultdb"),
        ),
        (
            "mysql://u:pw@aws.connect.psdb.cloud/app?sslaccept=strict",
            Ok("aws.connect.psdb.cloud:3306/app"),
        ),
        (
            "mysql://u:pw@h/app?ssl={\"rejectUnauthorized\":true}",
            Ok("h:3306/app"),
        ),
        (
            "mysql://u:pw@h/app?ssl={\"rejectUnauthorized\":false}",
            Ok("h:3306/app"),
        ),
        (
            "mysql://x.root:pw@gateway01.tidbcloud.com:4000/test",
            Ok("gateway01.tidbcloud.com:4000/test"),
        ),
        (
            "mysql://u:pw@eu-cdbr-west-01.cleardb.com/heroku_1?reconnect=true",
            Ok("eu-cdbr-west-01.cleardb.com:3306/heroku_1"),
        ),
        // Rails, SQLAlchemy, Go and MySQL's shell.
        (
            "mysql2://u:pw@h/app?pool=5&encoding=utf8mb4",
            Ok("h:3306/app"),
        ),
        (
            "mysql+pymysql://u:p/w@h/app?charset=utf8mb4",
            Ok("h:3306/app"),
        ),
        (
            "mysql+pymysql://u:p@/app?unix_socket=/cloudsql/a:b:c",
            Ok("/cloudsql/a:b:c/app"),
        ),
        (
            "mysql+pymysql://u:p@h/app?ssl_ca=/no/ca.pem",
            Err("the option ssl-ca needs TLS"),
        ),
        (
            "mysql://u:pw@h/app?tls=true&parseTime=true&loc=Local",
            Ok("h:3306/app"),
        ),
        ("mysql://u:pw@h/app?tls=skip-verify", Ok("h:3306/app")),
        ("u:pw@tcp(h:3306)/app?parseTime=true", Ok("h:3306/app")),
        (
            "mysql://u:pw@h/app?useUnicode=true&serverTimezone=UTC",
            Ok("h:3306/app"),
        ),
        ("mysql://u:pw@h/app?ssl-mode=PREFERRED", Ok("h:3306/app")),
        ("u:pw@tcp(h)/app?compress=true", Ok("h:3306/app")),
        (
            "jdbc:postgresql://h/app?password=pw&readOnly=false",
            Ok("h:5432/app"),
        ),
        (
            "jdbc:postgresql://h/app?password=pw&readOnly=true",
            Err("the option \"readOnly\""),
        ),
        (
            "mysql://u:pw@writer,reader/app",
            Err("name only the primary"),
        ),
        ("mysql://u:pw@h", Err("the URL names no database")),
        #[cfg(windows)]
        ("sqlite:///C:/app/locks.db", Ok(r"C:\app\locks.db")),
        #[cfg(unix)]
        (
            "sqlite:///var/lib/app/locks.db",
            Ok("/var/lib/app/locks.db"),
        ),
        ("sqlite://locks.db", Err("sqlite:PATH")),
        ("sqlite::memory:", Err("memory:")),
    ];

    const OTHER_URLS: &[UrlCase] = &[
        // Upstash, ElastiCache, Azure, Heroku and Railway.
        (
            "rediss://default:pw@eu1-x.upstash.io:6379",
            Ok("eu1-x.upstash.io:6379 (tls)/0"),
        ),
        (
            "rediss+cluster://clustercfg.x.cache.amazonaws.com:6379",
            Ok("clustercfg.x.cache.amazonaws.com:6379 (tls)/0"),
        ),
        (
            "rediss://:key%3D@x.redis.cache.windows.net:6380/0",
            Ok("x.redis.cache.windows.net:6380 (tls)/0"),
        ),
        (
            "rediss://:pw@ec2-1.compute-1.amazonaws.com:7709?ssl_cert_reqs=none",
            Ok("ec2-1.compute-1.amazonaws.com:7709 (tls)/0"),
        ),
        (
            "redis://default:pw@redis.railway.internal",
            Ok("redis.railway.internal:6379/0"),
        ),
        // Valkey, redis-py, ioredis, go-redis, Celery and Lettuce.
        ("redis://h/1?password=pw", Ok("h:6379/1")),
        ("rediss+cluster://a#insecure", Ok("a:6379 (tls)/0")),
        ("valkey://h/1", Ok("h:6379/1")),
        (
            "redis://h?db=2&protocol=3&decode_responses=True",
            Ok("h:6379/2"),
        ),
        ("redis://h:7000/4?family=6", Ok("h:7000/4")),
        ("redis://:ab/c+d=@h:7000/4", Ok("h:7000/4")),
        ("redis://h?ssl=true", Err("write rediss://")),
        ("rediss://h?ssl_ca_certs=/no/ca.pem", Err("/no/ca.pem")),
        ("redis:h:6379", Err("write redis://HOST:PORT")),
        ("redis:", Ok("localhost:6379/0")),
        ("redis:?db=2", Ok("localhost:6379/2")),
        ("redis://:se@a?cret@h/0", Err("an invalid option name")),
        (
            "redis+socket:///run/redis.sock?virtual_host=1",
            Err("the option \"virtual_host\""),
        ),
        ("redis://h/1?dial_timeout=3&max_retries=2", Ok("h:6379/1")),
        ("unix://:pw@/run/redis.sock?db=1", Ok("/run/redis.sock/1")),
        ("redis+unix:///s?username=app&password=pw", Ok("/s/0")),
        ("unix://:pw@run/redis.sock", Err("an absolute path")),
        ("tls://h:6379", Err("for Redis write redis://HOST:PORT")),
        (
            "https://eu1-x.upstash.io",
            Err("for Upstash its URL with rediss://"),
        ),
        (
            "sqlite3:db/locks.sqlite3",
            Err("for a lock file write sqlite:PATH"),
        ),
        (
            "sentinel://a:26379;sentinel://b:26379",
            Err("redis+sentinel://HOST,HOST/NAME"),
        ),
        (
            "redis-sentinel://a:26379/0#mymaster",
            Err("redis+sentinel://"),
        ),
        (
            "redis+sentinel://a,b,c/mymaster/2",
            Ok("the primary \"mymaster\"/2"),
        ),
        ("redis://a:7000,b:7000", Err("redis+cluster://")),
        ("redis://secret@h", Err("redis://:PASSWORD@HOST")),
        (
            "redis://:pw@h?ca=/etc/ca.pem",
            Err("the option ca needs TLS"),
        ),
        (
            "rediss://h?cert=/etc/client.pem",
            Err("both options, cert and key"),
        ),
        ("redlock://a,b,c", Ok("a:6379/0, b:6379/0, c:6379/0")),
        // etcdctl, and the connection strings of Kafka and Mesos.
        ("http://10.0.0.1:2379", Err("etcd://HOST:2379")),
        ("https://10.0.0.1:2379", Err("etcd+tls://HOST:2379")),
        (
            "etcd://10.0.0.1:2379,10.0.0.2:2379",
            Ok("10.0.0.1:2379, 10.0.0.2:2379 leasehold/"),
        ),
        ("etcd://root:p/w@h", Ok("h:2379 leasehold/")),
        (
            "etcd+tls://h?cacert=/etc/ca.pem",
            Err("the option \"cacert\""),
        ),
        (
            "zookeeper://a:2181,b:2181/kafka",
            Ok("a:2181, b:2181 /kafka/leasehold"),
        ),
        ("zk://a,b/mesos", Ok("a:2181, b:2181 /mesos/leasehold")),
        ("zk://a?sessionTimeout=9", Ok("a:2181 /leasehold")),
        ("zookeeper://a/apps//web", Err("without //")),
        // What consoles show beside the URL.
        ("psql 'postgresql://app:pw@h/app'", Err("is a command")),
        (
            "DATABASE_URL=postgres://app:pw@h/app",
            Err("the name of a variable"),
        ),
        ("Server=h;Database=app;Uid=app;Pwd=pw;", Err("mysql://")),
        (
            "redis-cli --tls -u redis://default:pw@h:6379",
            Err("is a command"),
        ),
        (
            "rediss://h:1?verifyPeer=FULL&rejectUnauthorized=true",
            Ok("h:1 (tls)/0"),
        ),
        (
            "rediss://h:1?ssl_cert_reqs=none&ssl_cert_reqs=required",
            Ok("h:1 (tls)/0"),
        ),
        (
            "redis://h:1?verifyPeer=FULL",
            Err("the option \"verifyPeer\""),
        ),
        (
            "postgres+tls://h/app?ssl_cert_reqs=required&ssl_check_hostname=false",
            Ok("h:5432/app"),
        ),
        (
            "host=h port=5432 dbname=app user=app password=pw",
            Ok("h:5432/app"),
        ),
        (
            "Host=h;Database=app;Username=app",
            Err("postgres://USER:PASSWORD@HOST"),
        ),
        (
            "x.redis.cache.windows.net:6380,password=pw=,ssl=True",
            Err("rediss://:PASSWORD@HOST"),
        ),
        // Cloud CLIs, Terraform, Hadoop, fsspec and MinIO.
        ("s3://my-bucket/locks/", Ok("my-bucket/locks/leasehold")),
        ("s3a://my-bucket", Ok("my-bucket/leasehold")),
        (
            "s3://b?endpoint=localhost:9000",
            Ok("b/leasehold at https://localhost:9000"),
        ),
        ("s3://b?use_ssl=false", Err("the option \"use_ssl\"")),
        ("s3://KEY:SECRET@b", Err("no user and no password")),
        (
            "https://b.s3.eu-west-1.amazonaws.com/locks",
            Err("s3://BUCKET"),
        ),
        ("gcs://b/x", Ok("b/x/leasehold")),
        ("azure://container?account=x", Ok("container/leasehold")),
        ("k8s://default", Ok("default")),
        ("kubernetes://my_space", Err("kubernetes://NAMESPACE")),
    ];

    fn context() -> Context {
        let runtime = Runtime::with_thread("urls").unwrap();
        let client_info = ClientInfo::this_process(None);
        Context::new(runtime, 1, client_info, EventSender::new(|_| {}))
    }

    /// Returns the servers and the database, or the error.
    fn resolve(text: &str) -> Result<String, String> {
        let found = Url::parse(text).and_then(|url| destination(&url, &context()));
        let found = found.map_err(|error| error.to_string())?;
        Ok(found.split(" | ").next().unwrap().to_owned())
    }

    /// Returns each recorded connection string, and its result in the form of `describe`.
    fn recorded() -> Vec<(String, String)> {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/recorded_urls.txt");
        let text = std::fs::read_to_string(file).unwrap();
        let cases = text.lines().filter(|line| !line.starts_with('#'));
        cases
            .map(|line| line.split_once('\t').unwrap())
            .map(|(input, result)| (serde_json::from_str(input).unwrap(), result.to_owned()))
            .collect()
    }

    fn describe(text: &str, context: &Context) -> Result<String, Error> {
        let url = Url::parse(text)?;
        let mut parts = vec![
            destination(&url, context)?,
            format!("{:?}", url.opt_out().map(|(verify, _)| verify)),
            url.identity(),
            url.exact_identity(),
            url.database_of_user().unwrap_or("-".into()),
        ];

        if url.scheme().is_redis() && !url.waits_for_replicas() {
            let config = fallback::Config::parse(&url, Some(Url::parse("postgres://h/d")?))?;
            let first = destination(&config.first, context)?;
            let (_, settings) = first.split_once(" | (").unwrap();
            parts.push(settings.split(", ").next().unwrap().to_owned());
            parts.push(config.first_name.to_string());
        }
        Ok(parts.join(" | "))
    }

    #[test]
    #[cfg(unix)]
    fn urls_reach_the_same_locks_as_in_the_last_release() {
        let context = context();
        let cases = recorded();
        assert!(cases.len() > 300);

        let mut differences = String::new();
        for (text, expected) in cases {
            let actual = describe(&text, &context);

            if actual.as_deref().unwrap_or("rejected") != expected {
                differences += &format!("{text:?}\n  {expected}\n  {actual:?}\n");
            }
        }
        assert!(differences.is_empty(), "{differences}");
    }

    /// The CLI passes its URL to the library and to the keeper as text.
    #[test]
    fn text_of_a_url_reaches_the_same_locks() {
        let context = context();

        for (text, _) in recorded() {
            let Ok(expected) = describe(&text, &context) else {
                continue;
            };

            let again = describe(&Url::parse(&text).unwrap().text(), &context);

            assert_eq!(again, Ok(expected), "{text:?}");
        }
    }

    #[test]
    fn password_is_hidden_even_if_the_url_is_rejected() {
        let context = context();
        let forms = [
            "redis://u:PW@h:1/0?prefix=x",
            "rediss+sentinel://:PW@a,b/main",
            "redis+sentinel://a,b/main?sentinel_password=PW",
            "redlock://u:PW@a,b,c",
            "unix://:PW@/run/redis.sock",
            "redis+unix:///run/redis.sock?password=PW",
            "postgres://u:PW@h/d",
            "postgres://h/d?user=u&password=PW",
            "jdbc:mysql://h/d?password=PW&user=u",
            "u:PW@tcp(h)/d",
            "etcd://u:PW@h",
            "s3://u:PW@b",
        ];
        let marks = [
            "", "@", "/", "?", "#", ":", "&", " ", ";", "=", "%FF", " # ",
        ];

        for (form, mark) in forms.iter().flat_map(|form| marks.map(|mark| (form, mark))) {
            let text = form.replace("PW", &format!("QQ{mark}QQ"));

            let shown = Url::parse(&text).map(|url| {
                let error = destination(&url, &context).err();
                (url.redacted(), url.title(), url.warnings(), error)
            });

            let shown = format!("{shown:?}");
            assert!(!shown.contains("QQ"), "{text} is shown as {shown}");
        }
    }

    #[test]
    fn invalid_option_value_is_shown_unless_secret() {
        let long = format!("sqlite:/a?fs={}", "é".repeat(41));
        let truncated = format!(r#"fs "{}…": expected any"#, "é".repeat(40));

        for (url, expected) in [
            (
                "mysql://u:QQ@h/d?sslaccept=foo",
                r#"sslaccept "foo": expected strict"#,
            ),
            (
                "postgres://h/d?sslmode=Foo",
                r#"sslmode "Foo": expected disable, prefer"#,
            ),
            ("redis://:QQ@h?db=x", r#"database "x": expected a number"#),
            (
                "redlock://a,b,c?max_ttl=5",
                r#"max_ttl "5": expected 400ms to 24h"#,
            ),
            (
                "etcd://h?tls=%1B%0A",
                r#"tls "\u{1b}\n": expected on or off"#,
            ),
            ("zookeeper://h?tls=%FF", r#"tls "%FF": expected UTF-8"#),
            (
                "s3://b?endpoint=ftp://h",
                r#"endpoint "ftp://h": expected https://"#,
            ),
            (
                "rediss://h?rejectUnauthorized=x",
                r#"rejectUnauthorized "x": expected true or false"#,
            ),
            (
                "k8s://n?lease_names=x",
                r#"lease_names "x": expected literal or hashed"#,
            ),
            (&*long, &*truncated),
            ("s3://b?endpoint=ftp://key:QQ@h", r#"endpoint "…""#),
            ("postgres://u:a@b?port=QQ&dbname=QQ@h/d", r#"port "…""#),
            (
                "postgres://h/d?sslmode=require?password=QQ",
                r#"sslmode "…""#,
            ),
            ("redis://u:a@b?db=QQ@h", r#"database "…""#),
        ] {
            let message = resolve(url).unwrap_err();

            assert!(
                message.contains(&format!("invalid {expected}")),
                "{url}: {message}"
            );
            assert!(!message.contains("QQ"), "{url}: {message}");
        }
    }

    #[test]
    fn third_party_urls_resolve_or_explain_the_error() {
        for (url, expected) in DATABASE_URLS.iter().chain(OTHER_URLS) {
            let found = resolve(url);
            match (&found, expected) {
                (Ok(actual), Ok(expected)) => assert_eq!(actual, expected, "{url}"),
                (Err(message), Err(fragment)) => {
                    assert!(message.contains(fragment), "{url}: {message}")
                }
                _ => panic!("{url}: {found:?}"),
            }
        }
    }
}
