//! A private MinIO server, which implements the S3 API.

use crate::process::{Process, TempFolder, free_port, read_text, wait_until};
use crate::tool::Tool;
use rustix::process::Signal;
use std::process::{Command, Output};

/// A MinIO server that is killed on drop. Its bucket is `locks`.
pub struct MinioServer {
    process: Option<Process>,
    port: u16,
    folder: TempFolder,
}

impl MinioServer {
    /// Starts a server and waits until it is ready.
    pub fn start() -> MinioServer {
        Tool::Minio.require();
        let port = free_port();
        let folder = TempFolder::new();
        // Each directory is a bucket.
        std::fs::create_dir_all(folder.join("data/locks")).unwrap();
        let mut server = MinioServer {
            process: None,
            port,
            folder,
        };
        server.write_credentials("right");
        server.restart();
        server
    }

    /// Sets the secret in the credentials file that this server's URLs refer to.
    pub fn write_credentials(&self, secret: &str) {
        let text = format!(
            "[default]\naws_access_key_id = leasehold\naws_secret_access_key = {secret}-secret\n"
        );
        // Replace the file atomically, since clients may be reading it.
        let temporary = self.folder.join("new");
        let file = self.folder.join("credentials");
        std::fs::write(&temporary, text).unwrap();
        std::fs::rename(temporary, file).unwrap();
    }

    /// Restarts the server with its data.
    pub fn restart(&mut self) {
        self.process = None;
        let data = self.folder.join("data");
        let address = format!("127.0.0.1:{}", self.port);
        let data = data.to_str().unwrap();
        let login = [
            "env",
            "MINIO_ROOT_USER=leasehold",
            "MINIO_ROOT_PASSWORD=right-secret",
        ];
        let settings = ["MINIO_BROWSER=off", "MINIO_UPDATE=off"];
        let server = ["minio", "server", "--quiet", "--address", &address, data];
        let command = [&login[..], &settings, &server].concat();
        let log = self.folder.join("log");
        self.process = Some(Process::start(&log, &command));
        wait_until("server did not start: MinIO", || {
            let process = self.process.as_ref().unwrap();
            assert!(process.is_running(), "MinIO exited: {}", read_text(&log));
            self.is_ready()
        });
    }

    /// MinIO reports itself healthy while it still rejects requests with 503.
    fn is_ready(&self) -> bool {
        self.request("", &[]).status.success()
    }

    fn call(&self, object: &str, options: &[&str]) -> String {
        let output = self.request(object, options);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{options:?} {object}: {text}");
        text
    }

    fn request(&self, object: &str, options: &[&str]) -> Output {
        let url = format!("http://127.0.0.1:{}/locks/{object}", self.port);
        Command::new("curl")
            .args([
                "--silent",
                "--fail-with-body",
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
            ])
            .args([
                "--user",
                "leasehold:right-secret",
                "--header",
                "Content-Type: text/plain",
            ])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(options)
            .arg(url)
            .output()
            .unwrap()
    }

    /// Reads an object.
    pub fn get(&self, object: &str) -> String {
        self.call(object, &[])
    }

    /// Writes an object.
    pub fn put(&self, object: &str, content: &str) {
        self.call(object, &["--request", "PUT", "--data-binary", content]);
    }

    /// Deletes an object.
    pub fn delete(&self, object: &str) {
        self.call(object, &["--request", "DELETE"]);
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The URL for Leasehold, with a key prefix and a server at `port`.
    pub fn url_at(&self, port: u16, prefix: &str) -> String {
        let credentials = self.folder.join("credentials");
        format!(
            "s3://locks{prefix}?endpoint=http://127.0.0.1:{port}&region=us-east-1&credentials={}",
            credentials.display()
        )
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        self.url_at(self.port, "")
    }

    /// Sends a signal to the server.
    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().unwrap().signal(signal);
    }
}
