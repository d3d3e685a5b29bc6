//! Files that are read again when they change.
//!
//! Their contents are compared, not their times, so a swapped symlink counts like an edit. A change applies once two readings in a row
//! agree: a file that is being written, or a key whose certificate is still to come, is not judged.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use super::Source;
use crate::input::{Content, to_utf8};

/// A file with its text.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct File {
    pub source: Source,
    pub text: String,
    /// No directory has it any more. A mount of a single file goes on showing one that was replaced.
    pub is_unlinked: bool,
}

impl File {
    /// Reads it, in any encoding and with any line ends that editors save. Blocks.
    pub(super) fn read(source: &Source) -> Result<File, String> {
        let bytes = std::fs::read(&source.path).map_err(|error| source.wrong(error))?;
        let utf8 = to_utf8(&bytes, Content::Json).map_err(|problem| source.wrong(problem))?;
        Ok(File {
            source: source.clone(),
            text: String::from_utf8_lossy(&utf8).replace("\r\n", "\n").replace('\r', "\n"),
            is_unlinked: source.path.metadata().is_ok_and(|file| file.nlink() == 0),
        })
    }

    /// The same path now. Some file systems count no links, so only a file that had one can have lost it.
    fn read_again(&self) -> Result<File, String> {
        match File::read(&self.source)? {
            File { is_unlinked: true, .. } if !self.is_unlinked => Err(self.wrong(
                "it was replaced outside its mount, which hides that: mount its directory instead, and restart",
            )),
            file => Ok(file),
        }
    }

    /// An error that names this file.
    pub(super) fn wrong(&self, problem: impl fmt::Display) -> String {
        self.source.wrong(problem)
    }
}

/// Makes a value of files. The second argument is the value in force, unless the node starts.
pub(super) type Parse<T> = fn(&[File], Option<&T>) -> Result<T, String>;

/// The value of the last files that were sound.
pub(super) struct Reloaded<T> {
    parse: Parse<T>,
    current: RwLock<Arc<T>>,
    generation: AtomicU64,
    readings: Mutex<Readings>,
    problem: Mutex<Option<String>>,
}

struct Readings {
    in_force: Vec<File>,
    last: Result<Vec<File>, String>,
}

impl<T> Reloaded<T> {
    /// `None` without sources. Blocks.
    pub(super) fn open(sources: &[Source], parse: Parse<T>) -> Result<Option<Reloaded<T>>, String> {
        if sources.is_empty() {
            return Ok(None);
        }
        let files = sources.iter().map(File::read).collect::<Result<Vec<_>, _>>()?;
        Ok(Some(Reloaded::new(parse(&files, None)?, files, parse)))
    }

    /// Without files, the value stays.
    pub(super) fn new(value: T, files: Vec<File>, parse: Parse<T>) -> Reloaded<T> {
        Reloaded {
            parse,
            current: RwLock::new(Arc::new(value)),
            generation: AtomicU64::new(0),
            readings: Mutex::new(Readings { last: Ok(files.clone()), in_force: files }),
            problem: Mutex::default(),
        }
    }

    /// The value in force.
    pub(super) fn get(&self) -> Arc<T> {
        self.current.read().clone()
    }

    /// The number of changes so far.
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Why the files on disk are not those in force.
    pub(super) fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Reads the files, and applies or reports a change. `check` judges a new value beside other files. Blocks.
    pub(super) fn refresh(&self, check: impl FnOnce(&T) -> Result<(), String>) {
        let readings = &mut *self.readings.lock();
        let read: Result<Vec<File>, String> = readings.in_force.iter().map(File::read_again).collect();
        if std::mem::replace(&mut readings.last, read.clone()) != read {
            return;
        }
        let applied = read.and_then(|files| {
            if files != readings.in_force {
                let value = Arc::new((self.parse)(&files, Some(&self.get()))?);
                check(&value)?;
                *self.current.write() = value;
                self.generation.fetch_add(1, Ordering::Release);
                let changed = files.iter().filter(|file| !readings.in_force.contains(file));
                tracing::info!(
                    "reloaded {}",
                    Vec::from_iter(changed.map(|file| file.source.name)).join(" and ")
                );
                readings.in_force = files;
            }
            Ok(())
        });
        let problem = applied.err().map(|error| format!("{error}; the files from before stay in force"));
        let before = std::mem::replace(&mut *self.problem.lock(), problem.clone());
        if let Some(problem) = problem.filter(|problem| before.as_ref() != Some(problem)) {
            tracing::warn!("{problem}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// A path through a descriptor keeps its file, as a mount of a single file does.
    #[test]
    fn a_file_that_was_replaced_behind_its_path_is_reported() {
        let old = tempfile::NamedTempFile::new().unwrap();
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&old)).into();
        let file = Reloaded::open(&[Source { name: "N", path }], |_, _| Ok(())).unwrap().unwrap();
        tempfile::NamedTempFile::new().unwrap().persist(old.path()).unwrap();
        (0..2).for_each(|_| file.refresh(|()| Ok(())));
        assert!(file.problem().unwrap().contains("replaced outside its mount"));
    }

    #[test]
    fn a_change_applies_once_it_is_steady_and_a_bad_one_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        fs::write(at("a"), "\u{feff}1").unwrap();
        symlink("a", at("link")).unwrap();
        let parse: Parse<u8> = |files, _| files[0].text.parse().map_err(|error| files[0].wrong(error));
        let number = Reloaded::open(&[Source { name: "N", path: at("link") }], parse).unwrap().unwrap();
        let refreshed = || {
            number.refresh(|new| if *new == 3 { Err("three".into()) } else { Ok(()) });
            (*number.get(), number.problem().is_some())
        };
        fs::write(at("a"), "").unwrap();
        assert_eq!(refreshed(), (1, false), "it may be half written");
        fs::write(at("b"), "2").unwrap();
        symlink("b", at("new")).unwrap();
        fs::rename(at("new"), at("link")).unwrap();
        assert_eq!([refreshed(), refreshed()], [(1, false), (2, false)]);
        fs::write(at("b"), "x").unwrap();
        assert_eq!([refreshed(), refreshed()], [(2, false), (2, true)]);
        fs::write(at("b"), "3").unwrap();
        assert_eq!([refreshed(), refreshed()], [(2, true), (2, true)]);
        fs::remove_file(at("b")).unwrap();
        assert_eq!([refreshed(), refreshed()], [(2, true), (2, true)]);
        fs::write(at("b"), "2").unwrap();
        assert_eq!([refreshed(), refreshed()], [(2, true), (2, false)]);
        assert_eq!(number.generation(), 1);
    }
}
