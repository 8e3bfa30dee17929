//! Raises the open file limit. Each connection needs a file descriptor, and the default soft limit
//! is often 1,024.

/// Raises the soft limit on open files to the hard limit.
#[cfg(unix)]
pub fn raise_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    // If this fails, connections beyond the current limit wait.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Does nothing, since only Unix systems have this limit.
#[cfg(not(unix))]
pub fn raise_limit() {}

#[cfg(all(test, unix))]
mod tests {
    #[test]
    fn soft_limit_is_raised_to_hard_limit() {
        super::raise_limit();
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
    }
}
