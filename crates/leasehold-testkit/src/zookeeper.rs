//! A private ZooKeeper server, or several that form an ensemble.

use crate::process::{Process, TempFolder, free_port, read_text, wait_until};
use crate::tool::Tool;
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// The server's jar, and those that TLS needs beyond its manifest. Searching all installed jars
/// would slow down each start.
const JARS: [&str; 4] = [
    "zookeeper",
    "netty-codec",
    "netty-resolver",
    "netty-transport-native-unix-common",
];

/// A ZooKeeper server that is killed on drop.
pub struct ZookeeperServer {
    process: Option<Process>,
    port: u16,
    folder: TempFolder,
    clock_offset: Duration,
}

impl ZookeeperServer {
    /// Starts a server and waits until it is ready.
    pub fn start() -> ZookeeperServer {
        ZookeeperServer::start_with("")
    }

    /// Starts a server with extra lines in its configuration file.
    pub fn start_with(settings: &str) -> ZookeeperServer {
        ZookeeperServer::ensemble(1, settings).remove(0)
    }

    /// Starts several servers that elect a leader.
    pub fn ensemble(members: usize, settings: &str) -> Vec<ZookeeperServer> {
        Tool::Zookeeper.require();
        // Each member has three ports: for clients, for its peers, and for elections.
        let ports: Vec<u16> = (0..members * 3).map(|_| free_port()).collect();
        let member_line = |n: usize| {
            format!(
                "server.{n}=127.0.0.1:{}:{}\n",
                ports[3 * n + 1],
                ports[3 * n + 2]
            )
        };
        let quorum: String = if members == 1 {
            String::new()
        } else {
            (0..members).map(member_line).collect()
        };
        let new_member = |n: usize| {
            let folder = TempFolder::new();
            let port = ports[3 * n];
            let data = folder.join("data");
            std::fs::create_dir(&data).unwrap();
            std::fs::write(data.join("myid"), n.to_string()).unwrap();
            let base = "tickTime=500\ninitLimit=20\nsyncLimit=4\nforceSync=no\nmaxClientCnxns=0\nadmin.enableServer=false\n";
            let local = format!(
                "dataDir={}\nclientPort={port}\nclientPortAddress=127.0.0.1\n",
                data.display()
            );
            let text = format!("{base}4lw.commands.whitelist=*\n{local}{quorum}{settings}\n");
            std::fs::write(folder.join("settings"), text).unwrap();
            ZookeeperServer {
                process: None,
                port,
                folder,
                clock_offset: Duration::ZERO,
            }
        };
        let mut servers: Vec<ZookeeperServer> = (0..members).map(new_member).collect();
        servers.iter_mut().for_each(ZookeeperServer::spawn);
        servers.iter().for_each(ZookeeperServer::wait_until_ready);
        servers
    }

    /// Restarts the server with its data.
    pub fn restart(&mut self) {
        self.spawn();
        self.wait_until_ready();
    }

    /// Restarts the server with its data, and with its wall clock moved forward.
    pub fn advance_clock(&mut self, time: Duration) {
        Tool::Faketime.require();
        self.clock_offset += time;
        self.restart();
    }

    /// Restarts the server without its data.
    pub fn restart_empty(&mut self) {
        self.process = None;
        std::fs::remove_dir_all(self.folder.join("data/version-2")).unwrap();
        self.restart();
    }

    /// Restarts the server with other versions of these nodes, as if it had written them that often.
    /// The server needs the setting `digest.enabled=false`.
    pub fn set_versions_of_empty_nodes(&mut self, versions: &[(&str, i32)]) {
        // A server writes a snapshot when it starts.
        self.restart();
        self.process = None;
        let files = std::fs::read_dir(self.folder.join("data/version-2")).unwrap();
        let snapshots = files.filter_map(|file| {
            let path = file.unwrap().path();
            let zxid = path.file_name()?.to_str()?.strip_prefix("snapshot.")?;
            Some((u64::from_str_radix(zxid, 16).unwrap(), path))
        });
        let (_, newest) = snapshots.max().unwrap();

        let old = std::fs::read(&newest).unwrap();
        let mut new = old.clone();
        for (path, version) in versions {
            // After the path come the data's length, the ACL, two transactions and two times.
            let is_path = |window: &[u8]| window == path.as_bytes();
            let start = old.windows(path.len()).position(is_path).unwrap();
            let offset = start + path.len() + 4 + 8 + 4 * 8;
            new[offset..offset + 4].copy_from_slice(&version.to_be_bytes());
        }

        // Each section ends with the checksum of all that precedes it.
        for end in 0..old.len() - 8 {
            if old[end..end + 8] == adler32(&old[..end]).to_be_bytes() {
                let checksum = adler32(&new[..end]);
                new[end..end + 8].copy_from_slice(&checksum.to_be_bytes());
            }
        }
        std::fs::write(newest, new).unwrap();
        self.restart();
    }

    fn spawn(&mut self) {
        self.process = None;
        let settings = self.folder.join("settings").display().to_string();
        let jars = JARS
            .map(|jar| format!("/usr/share/java/{jar}.jar"))
            .join(":");
        let class = [
            "-cp",
            &jars,
            "org.apache.zookeeper.server.quorum.QuorumPeerMain",
            &settings,
        ];
        let java = [
            "java",
            "-Xmx256m",
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
        ];
        let mut command = [java, class].concat();

        // The program `faketime` would fork, so that signals would miss the server.
        let offset = format!("FAKETIME=+{}", self.clock_offset.as_secs());
        if !self.clock_offset.is_zero() {
            let faketime = [
                "env",
                "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1",
                "FAKETIME_DONT_FAKE_MONOTONIC=1",
                "FAKETIME_FORCE_MONOTONIC_FIX=0",
                &offset,
            ];
            command.splice(..0, faketime);
        }
        self.process = Some(Process::start(&self.folder.join("log"), &command));
    }

    fn wait_until_ready(&self) {
        wait_until("server did not start: ZooKeeper", || {
            let process = self.process.as_ref().unwrap();
            assert!(
                process.is_running(),
                "ZooKeeper exited: {}",
                read_text(&self.folder.join("log"))
            );
            self.status().contains("Mode: ")
        });
    }

    /// Returns the server's status report, or an empty string if it does not respond.
    pub fn status(&self) -> String {
        let mut text = String::new();
        if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.port)) {
            stream
                .set_read_timeout(Some(Duration::from_secs(1)))
                .unwrap();
            let _ = stream
                .write_all(b"srvr")
                .and_then(|()| stream.read_to_string(&mut text));
        }
        text
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        format!("zookeeper://127.0.0.1:{}", self.port)
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sends a signal to the server.
    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().unwrap().signal(signal);
    }

    /// Returns the data of a node, or an empty string if there is none.
    pub fn data(&self, path: &str) -> String {
        let reply = self.request(4, path, &[0]);
        let Some(length) = reply.get(..4) else {
            return String::new();
        };
        let length = i32::from_be_bytes(length.try_into().unwrap()) as usize;
        String::from_utf8_lossy(&reply[4..4 + length]).into_owned()
    }

    /// Returns the names of a node's children, each preceded by its binary length.
    pub fn children(&self, path: &str) -> String {
        String::from_utf8_lossy(&self.request(8, path, &[0])).into_owned()
    }

    /// Writes a node.
    pub fn write(&self, path: &str, data: &str) {
        let data = [
            &(data.len() as i32).to_be_bytes(),
            data.as_bytes(),
            &(-1_i32).to_be_bytes(),
        ]
        .concat();
        self.request(5, path, &data);
    }

    /// Deletes a node.
    pub fn delete(&self, path: &str) {
        self.request(2, path, &(-1_i32).to_be_bytes());
    }

    /// Sends one request of ZooKeeper's binary protocol in a new session. Returns the reply without
    /// its header. The opcodes are 2 for `delete`, 4 for `getData`, 5 for `setData` and 8 for
    /// `getChildren`. In a payload, the byte 0 means no watch, and the version -1 matches any.
    fn request(&self, opcode: i32, path: &str, payload: &[u8]) -> Vec<u8> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        let mut rpc = |message: &[u8]| {
            stream
                .write_all(&[&(message.len() as i32).to_be_bytes(), message].concat())
                .unwrap();
            let mut length = [0; 4];
            stream.read_exact(&mut length).unwrap();
            let mut reply = vec![0; i32::from_be_bytes(length) as usize];
            stream.read_exact(&mut reply).unwrap();
            reply
        };
        // Open a session. The fields are the protocol version and last zxid (0), a timeout of 10 s,
        // the session ID (0), a password of 16 zero bytes, and the read-only flag.
        rpc(&[
            &[0; 12][..],
            &10_000_i32.to_be_bytes(),
            &[0; 8],
            &16_i32.to_be_bytes(),
            &[0; 17],
        ]
        .concat());
        // Authenticate (xid -4, opcode 100) as the only user that the tests have.
        let encode = |text: &str| [&(text.len() as i32).to_be_bytes(), text.as_bytes()].concat();
        rpc(&[
            &(-4_i32).to_be_bytes()[..],
            &100_i32.to_be_bytes(),
            &[0; 4],
            &encode("digest"),
            &encode("app:right"),
        ]
        .concat());
        let length = (path.len() as i32).to_be_bytes();
        let reply = rpc(&[
            &1_i32.to_be_bytes(),
            &opcode.to_be_bytes(),
            &length,
            path.as_bytes(),
            payload,
        ]
        .concat());
        reply[16..].to_vec()
    }
}

fn adler32(bytes: &[u8]) -> u64 {
    let mut sum = 1;
    let mut sum_of_sums = 0;
    for &byte in bytes {
        sum = (sum + u64::from(byte)) % 65_521;
        sum_of_sums = (sum_of_sums + sum) % 65_521;
    }
    sum_of_sums << 16 | sum
}
