//! The pipelines of docs/import.md, as they stand there. None may succeed, or delete a key, if a part fails.

use super::tour::{Tour, blocks};
use crate::support::files::Folder;
use crate::support::local::LocalCluster;

/// A reader's shell, which has no `pipefail`, in an empty directory next to a cluster.
struct Reader {
    cluster: LocalCluster,
    directory: Folder,
}

impl Reader {
    fn new() -> Reader {
        Reader { cluster: LocalCluster::start(&["--followers", "1", "--consul"]), directory: Folder::new() }
    }

    /// The standard output if the script succeeds, and otherwise its standard error.
    fn run(&self, script: &str) -> Result<String, String> {
        let mut shell = Tour::on(&self.cluster, "").shell(script);
        let output = shell.current_dir(self.directory.path()).output().unwrap();
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    }
}

/// The first `sh` block below a heading.
fn recipe(heading: &str) -> String {
    let page = include_str!("../../../docs/import.md");
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    blocks(section).into_iter().find(|block| block.language == "sh").unwrap().text
}

/// Keeps out a check that passes when the import fails: jq 1.6 exits with 0 if it gets no input.
#[test]
#[ignore = "needs jq: run scripts/test_full.sh"]
fn the_drift_check_passes_only_if_the_store_equals_a_sound_file() {
    let reader = Reader::new();
    let check = |file: &str| {
        reader.directory.put("shop.yaml", file.as_bytes());
        reader.run(&recipe("In a pipeline"))
    };
    reader.run("quorate put shop/a 1 && quorate put shop/b 2").unwrap();

    assert_eq!(check("a: 1\nb: 2\n").unwrap(), "true\n");
    for drifted in ["a: 1\nb: 3\n", "a: 1\n", "a: 1\nb: 2\nc: 3\n"] {
        assert!(check(drifted).is_err(), "{drifted}");
    }

    let error = check("a: 1\nb: [\n").unwrap_err();
    assert!(error.contains("not valid YAML"), "{error}");
}

#[test]
fn a_directory_moves_with_its_ttls_and_flags_and_stays_if_the_export_fails() {
    let reader = Reader::new();
    let line = recipe("Move a directory");
    let setup = "quorate put staging/session --text staging/ann --ttl 1h && quorate put staging2 1 &&
        curl --fail -X PUT -d 8080 \"$QUORATE_URL/v1/kv/staging/port?flags=7\"";
    reader.run(setup).unwrap();

    for broken in ["--no-such-option |", "| head -n 2 |"] {
        assert!(reader.run(&line.replacen('|', broken, 1)).is_err(), "{broken}");
        assert_eq!(reader.run("quorate ls").unwrap(), "staging/port\nstaging/session\nstaging2\n");
    }

    reader.run(&line).unwrap();
    assert_eq!(reader.run("quorate ls").unwrap(), "preview/port\npreview/session\nstaging2\n");
    let session = reader.run("quorate export --prefix preview/session").unwrap();
    assert!(session.contains(r#""value":"staging/ann","ttl_ms":"#), "{session}");
    let port = reader.run("curl --fail \"$QUORATE_URL/v1/kv/preview/port\"").unwrap();
    assert!(port.contains(r#""Flags":7,"Value":"ODA4MA==""#), "{port}");
}

#[test]
#[ignore = "needs jq: run scripts/test_full.sh"]
fn keys_become_variables_and_their_text_is_never_run() {
    let reader = Reader::new();
    let line = recipe("Keys as environment variables");
    assert!(reader.run(&line).is_err(), "there is no key yet");

    let file = r#"{"db":{"host":"it's $(touch ran)\n"},"on":false,"list":[5432],"a;touch ran;":"b"}"#;
    reader.directory.put("shop.json", file.as_bytes());
    reader.run("quorate import shop.json --tree --prefix shop/").unwrap();

    let shown = reader.run(&format!("{line}printenv SHOP_DB_HOST SHOP_ON SHOP_LIST_0 SHOP_A_TOUCH_RAN_"));
    assert_eq!(shown.unwrap(), "it's $(touch ran)\n\nfalse\n5432\nb\n");
    assert!(!reader.directory.path().join("ran").exists());

    let failing = line.replacen('|', "--no-such-option |", 1);
    assert!(reader.run(&failing).is_err());
}
