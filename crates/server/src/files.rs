//! Raises the open file limit. Each connection needs a file descriptor, and the default soft limit
//! is often 1,024.

/// Raises the soft limit on open files to the hard limit.
#[cfg(unix)]
pub fn permit_all() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    // If this fails, connections beyond the current limit wait.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Does nothing, since only Unix systems have this limit.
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
