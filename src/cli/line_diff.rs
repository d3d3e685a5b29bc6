//! The unified diff of two texts, as `diff -u` prints it.

use std::time::{Duration, Instant};

use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::udiff::UnifiedHunkHeader;
use similar::{DiffOp, group_diff_ops};

/// After this time a diff is still correct, but no longer the shortest.
const TIME_MAX: Duration = Duration::from_secs(1);
const CONTEXT_LINES: usize = 3;

/// Returns nothing for equal texts. With `marks_open_end`, a note follows a line that has no line break.
pub(super) fn unified(texts: [&str; 2], names: [&str; 2], marks_open_end: bool) -> String {
    if texts[0] == texts[1] {
        return String::new();
    }

    let [old, new] = texts.map(|text| Vec::from_iter(text.split_inclusive('\n')));
    let open_end = if marks_open_end { "\n\\ No newline at end of file\n" } else { "\n" };

    let mut diff = format!("--- {}\n+++ {}\n", names[0], names[1]);
    for hunk in group_diff_ops(operations(&old, &new), CONTEXT_LINES) {
        diff += &format!("{}\n", UnifiedHunkHeader::new(&hunk));
        for change in hunk.iter().flat_map(|operation| operation.iter_changes(&old, &new)) {
            let line: &str = change.value();
            let end = if line.ends_with('\n') { "" } else { open_end };
            diff += &format!("{}{line}{end}", change.tag());
        }
    }
    diff
}

/// `TextDiff` chooses its algorithm at run time, and so would compile all of them: a megabyte of code.
fn operations(old: &[&str], new: &[&str]) -> Vec<DiffOp> {
    let mut found = Compact::new(Replace::new(Capture::new()), old, new);
    let deadline = Instant::now() + TIME_MAX;
    let Ok(()) = myers::diff_deadline(&mut found, old, 0..old.len(), new, 0..new.len(), Some(deadline));
    found.into_inner().into_inner().into_ops()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hunks(old: &str, new: &str, marks_open_end: bool) -> String {
        unified([old, new], ["old", "new"], marks_open_end).replace("--- old\n+++ new\n", "")
    }

    #[test]
    fn ranges_and_open_ends_are_those_of_diff() {
        assert_eq!(hunks("a\n", "a\n", false), "");
        assert_eq!(hunks("", "a\nb", false), "@@ -0,0 +1,2 @@\n+a\n+b\n");
        assert_eq!(hunks("a\n", "", false), "@@ -1 +0,0 @@\n-a\n");
        assert_eq!(hunks("a\n", "a", true), "@@ -1 +1 @@\n-a\n+a\n\\ No newline at end of file\n");
    }

    #[test]
    fn distant_changes_have_a_hunk_each() {
        let text = |mark: &str| format!("1\n2\n3\n4\n5{mark}\n6\n7\n8\n9\n10\n11\n12\n13{mark}\n");
        let first = "@@ -2,7 +2,7 @@\n 2\n 3\n 4\n-5\n+5!\n 6\n 7\n 8\n";
        let second = "@@ -10,4 +10,4 @@\n 10\n 11\n 12\n-13\n+13!\n";
        assert_eq!(hunks(&text(""), &text("!"), false), format!("{first}{second}"));
    }
}
