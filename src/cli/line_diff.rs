//! The unified diff of two texts, as `diff -u` prints it.

use std::fmt::{self, Write};

use gix_imara_diff::{
    Algorithm, Diff, InternedInput, Interner, Token, UnifiedDiffConfig, UnifiedDiffPrinter,
};

/// Returns nothing for equal texts. With `marks_open_end`, a note follows a line that has no line break.
///
/// Git's heuristics bound the time, so the diff of very different texts is correct, but not always the shortest.
pub(super) fn unified(texts: [&str; 2], names: [&str; 2], marks_open_end: bool) -> String {
    if texts[0] == texts[1] {
        return String::new();
    }

    let input = InternedInput::new(texts[0], texts[1]);
    let mut diff = Diff::compute(Algorithm::Myers, &input);
    diff.postprocess_no_heuristic(&input);

    let printer = Printer { lines: &input.interner, marks_open_end };
    let hunks = diff.unified_diff(&printer, UnifiedDiffConfig::default(), &input);
    format!("--- {}\n+++ {}\n{hunks}", names[0], names[1])
}

/// The library's own printer has no note for an open end, and numbers an empty range wrongly.
struct Printer<'a> {
    lines: &'a Interner<&'a str>,
    marks_open_end: bool,
}

impl Printer<'_> {
    fn line(&self, out: &mut dyn Write, sign: char, token: Token) -> fmt::Result {
        let line = self.lines[token];
        let end = match (line.ends_with('\n'), self.marks_open_end) {
            (true, _) => "",
            (false, true) => "\n\\ No newline at end of file\n",
            (false, false) => "\n",
        };
        write!(out, "{sign}{line}{end}")
    }
}

impl UnifiedDiffPrinter for Printer<'_> {
    fn display_header(
        &self,
        mut out: impl Write,
        old_start: u32,
        new_start: u32,
        old_lines: u32,
        new_lines: u32,
    ) -> fmt::Result {
        writeln!(out, "@@ -{} +{} @@", range(old_start, old_lines), range(new_start, new_lines))
    }

    fn display_context_token(&self, mut out: impl Write, token: Token) -> fmt::Result {
        self.line(&mut out, ' ', token)
    }

    fn display_hunk(&self, mut out: impl Write, old: &[Token], new: &[Token]) -> fmt::Result {
        old.iter().try_for_each(|token| self.line(&mut out, '-', *token))?;
        new.iter().try_for_each(|token| self.line(&mut out, '+', *token))
    }
}

/// Lines count from 1, and an empty range has the number of the line before it.
fn range(start: u32, lines: u32) -> String {
    match lines {
        0 => format!("{start},0"),
        1 => format!("{}", start + 1),
        _ => format!("{},{lines}", start + 1),
    }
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
