//! The lines of an export, before the parser gets them.
//!
//! An export that went through a terminal, as with `kubectl exec -it`, has the command's remarks before its header and after its trailer.
//! An old one may have values that need a [migration](crate::migration).

use std::io::{self, BufRead, Cursor, Read};

use super::env;
use super::lines::HEADER;
use crate::migration::migrate_record;

/// Whether a line of `head` is the header of an export.
pub(super) fn has_export(head: &[u8]) -> bool {
    let header = format!("{{\"{HEADER}\":");
    head.split(|byte| *byte == b'\n').any(|line| line.starts_with(header.as_bytes()))
}

/// Makes empty lines of the remarks, so that the others keep their numbers. Whatever may be data stays, and is
/// migrated.
pub(super) struct ExportLines<'a, R> {
    input: R,
    line: Cursor<Vec<u8>>,
    is_in_export: bool,
    removed: &'a mut u64,
}

impl<'a, R> ExportLines<'a, R> {
    pub(super) fn new(input: R, removed: &'a mut u64) -> Self {
        ExportLines { input, line: Cursor::default(), is_in_export: false, removed }
    }
}

impl<R: BufRead> Read for ExportLines<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.line.fill_buf()?.is_empty() {
            let mut line = Vec::new();
            self.input.read_until(b'\n', &mut line)?;
            match line.trim_ascii() {
                [] => {}
                json @ [b'{' | b'[', ..] => {
                    self.is_in_export = !(line.starts_with(b"{\"count\":") && json.ends_with(b"}"));
                }
                text if self.is_in_export || env::assignment(&String::from_utf8_lossy(text)).is_some() => {}
                _ => {
                    *self.removed += 1;
                    line = vec![b'\n'];
                }
            }
            self.line = Cursor::new(migrate_record(&line).into_owned());
        }
        self.line.read(buffer)
    }
}
