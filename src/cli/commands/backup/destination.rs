//! Where a backup goes, and how it is checked on its way there.

use std::fs::{self, File};
use std::io::{self, ErrorKind, PipeWriter, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use tempfile::NamedTempFile;

use crate::directory_sync::sync_directory;
use crate::store::backup::{BackupError, Verified, verify_stream};

/// What the operator has named.
pub(super) enum Destination {
    /// A regular file, which is replaced atomically.
    File(PathBuf),
    /// A pipe or a device.
    Stream(PathBuf),
    Stdout,
}

/// A backup that is being written, and that another thread checks meanwhile.
pub(super) struct Output {
    sink: Sink,
    to_check: PipeWriter,
    check: JoinHandle<Result<Verified, BackupError>>,
}

enum Sink {
    /// A file that only its owner can read, and that is removed when it is dropped.
    Part(NamedTempFile),
    /// The destination itself. A container often has no writable `TMPDIR`, and a copy in memory would count against the
    /// limit of the node that runs there.
    Direct(Box<dyn Write + Send>),
}

impl Destination {
    pub(super) fn of(path: &Path) -> io::Result<Destination> {
        let inode = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        match fs::metadata(path) {
            _ if path == Path::new("-") => Ok(Destination::Stdout),
            Ok(_) if inode(path) == inode(Path::new("/dev/stdout")) => Ok(Destination::Stdout),
            Ok(found) if found.is_dir() => Err(ErrorKind::IsADirectory.into()),
            Ok(found) if !found.is_file() => Ok(Destination::Stream(path.to_owned())),
            // This includes a loop of links.
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => match fs::read_link(path) {
                Ok(target) => Destination::of(&directory_of(path).join(target)),
                Err(_) => Ok(Destination::File(path.to_owned())),
            },
        }
    }

    pub(super) fn begin(&self) -> io::Result<Output> {
        let sink = match self {
            // A rename works only within one file system.
            Destination::File(path) => {
                Sink::Part(NamedTempFile::with_prefix_in(".quorate.part-", directory_of(path))?)
            }
            _ => NamedTempFile::new().map(Sink::Part).or_else(|_| self.open_stream().map(Sink::Direct))?,
        };
        let (checked, to_check) = io::pipe()?;
        Ok(Output { sink, to_check, check: thread::Builder::new().spawn(|| verify_stream(checked))? })
    }

    fn open_stream(&self) -> io::Result<Box<dyn Write + Send>> {
        Ok(match self {
            Destination::Stream(path) => Box::new(File::options().write(true).open(path)?),
            _ => Box::new(io::stdout()),
        })
    }

    /// Delivers a part that was checked.
    pub(super) fn deliver(&self, part: NamedTempFile) -> io::Result<()> {
        if let Destination::File(path) = self {
            part.persist(path)?;
            return sync_directory(&File::open(directory_of(path))?);
        }
        let mut stream = self.open_stream()?;
        io::copy(&mut rewound(&part)?, &mut stream)?;
        stream.flush()
    }
}

impl Output {
    /// The file that gets the backup until it is checked, if there is one.
    pub(super) fn part(&self) -> Option<&NamedTempFile> {
        if let Sink::Part(part) = &self.sink { Some(part) } else { None }
    }

    /// Ends the check. Returns the part that is still to be delivered, if there is one.
    pub(super) fn finish(mut self) -> Result<(Option<NamedTempFile>, Verified), BackupError> {
        self.flush()?;
        drop(self.to_check);
        let verified = self.check.join().map_err(|_| io::Error::other("the check has panicked"))??;
        Ok((if let Sink::Part(part) = self.sink { Some(part) } else { None }, verified))
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // This fails once the check has, and `finish` says why.
        let _ = self.to_check.write_all(bytes);
        match &mut self.sink {
            Sink::Part(part) => part.write_all(bytes)?,
            Sink::Direct(stream) => stream.write_all(bytes)?,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.sink {
            Sink::Part(part) => part.as_file().sync_all(),
            Sink::Direct(stream) => stream.flush(),
        }
    }
}

/// The file from its start. It is not opened anew, which the umask may not allow even its owner.
fn rewound(part: &NamedTempFile) -> io::Result<File> {
    let mut file = part.as_file().try_clone()?;
    file.rewind().map(|()| file)
}

fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
