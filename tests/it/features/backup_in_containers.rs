//! Backups through standard input and output, with no writable `TMPDIR`.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

use crate::support::command::{quorate, run};
use crate::support::files::{Folder, files_in};
use crate::support::processes::{Cluster, TOKEN};

const READ_ONLY: [(&str, &str); 2] = [("CLUSTER_TOKEN", TOKEN), ("TMPDIR", "/dev/null")];

#[test]
fn a_backup_leaves_on_standard_output_and_returns_on_standard_input() {
    let (cluster, host, volume) = (Cluster::start(1, 1, &[]), Folder::new(), Folder::new());
    // More than a pipe holds.
    cluster.nodes[0].write("", "a", "x".repeat(500_000));
    let (code, backup, said) = run(&["backup", "-", "--url", &cluster.nodes[0].url()], &READ_ONLY);
    assert!(code == 0 && said.contains("1 key at version 1"), "{said}");
    let copy = volume.file("backup");
    let import = |content: &str| {
        let mut command =
            quorate(&["backup", "verify", "-", "--copy-to", copy.to_str().unwrap()], &READ_ONLY);
        command.stdin(File::open(host.put("input", content.as_bytes())).unwrap()).output().unwrap()
    };
    assert!(import(&backup).status.success());
    assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o600);
    for damaged in ["", &backup[..1_000], &backup.replace("xx\"", "xy\"")] {
        assert_eq!(import(damaged).status.code(), Some(1));
    }
    assert!(files_in(volume.path()) == [("backup".to_owned(), backup.into_bytes())].into());
}

#[test]
fn a_damaged_stream_fails_and_no_second_backup_follows_it() {
    let cluster = Cluster::start(1, 1, &[]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = format!("http://{},{}", listener.local_addr().unwrap(), cluster.nodes[0].url());
    let body = "no backup\n".repeat(50_000);
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
        stream.write_all(response.as_bytes()).unwrap();
        stream
    });
    let (code, printed, said) = run(&["backup", "-", "--url", &urls], &READ_ONLY);
    assert!(code == 1 && said.contains("it is no backup") && printed == body, "{said}");
    server.join().unwrap();
}
