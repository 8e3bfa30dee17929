//! Each connection is an open file, and systems let a process have some 1,024 of them unless it asks for more.

/// Asks for as many as the system permits this process.
#[cfg(unix)]
pub fn permit_all() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    // If this fails, connections beyond the current limit wait.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Other systems have no such limit.
#[cfg(not(unix))]
pub fn permit_all() {}

#[cfg(all(test, unix))]
mod tests {
    #[test]
    fn a_process_may_open_as_many_files_as_the_system_permits() {
        super::permit_all();
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
    }
}
