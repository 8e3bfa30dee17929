//! What `--ci` and `--all` add to the suite: the packages of Lambda, Spin and Node.js, and the jobs
//! that need them or further tools.

use std::env;
use std::process::Command;

use anyhow::Result;
use clap::ValueEnum;

use super::needs::Need;
use super::plan::Level;
use super::selection::Selection;
use crate::artifact::{self, Artifact};
use crate::broker_tests::{self, VERSION_DEPENDENT};
use crate::clients::ClientSuite;
use crate::component::{BuiltComponent, machine_paths};
use crate::harness::Job;
use crate::lambda::{self, Bootstrap, Packager};
use crate::program::DayflyBinary;
use crate::rabbitmq::Installation;
use crate::spin::{self, SpinPackage};
use crate::test_binary::TestBinary;
use crate::test_counts::TestCounts;
use crate::upgrade::{self, EarlierBuild};
use crate::workspace::Workspace;
use crate::{
    command, debian, embedded, host_component, object_stores, other_systems, packages, pyjwt, quick_build, templates,
};

/// The client suites that run only with `--all`.
const NIGHTLY_SUITES: [ClientSuite; 6] = [
    ClientSuite::Runtimes,
    ClientSuite::Memory,
    ClientSuite::Vitest,
    ClientSuite::OnlyNode,
    ClientSuite::Outage,
    ClientSuite::Schemathesis,
];

pub(super) struct OtherHosts<'a> {
    workspace: &'a Workspace,
    selection: &'a Selection,
    bless: bool,
    /// Whether the packages contain the binaries that users run, instead of the quick build's.
    is_deployed: bool,
    /// Holds the environment variables that locate the packages and tools.
    environment: Command,
    jobs: Vec<Job<'a>>,
    /// The application that the emulator runs, once it is built.
    spin: Option<SpinPackage>,
    lacks_object_stores: bool,
    current_broker: Option<Installation>,
    tests_packages: bool,
}

impl<'a> OtherHosts<'a> {
    /// Installs the tools, and counts the tests for which one is missing as skipped.
    pub(super) fn install(
        workspace: &'a Workspace,
        selection: &'a Selection,
        bless: bool,
        counts: &mut TestCounts,
    ) -> Result<Self> {
        let is_nightly = selection.level == Level::All && !bless;
        let is_deployed = is_nightly && selection.needs(Need::ShippedComponent) && selection.needs(Need::Lambda);
        let mut hosts = Self {
            workspace,
            selection,
            bless,
            is_deployed,
            environment: Command::new("none"),
            jobs: Vec::new(),
            spin: None,
            lacks_object_stores: false,
            current_broker: None,
            tests_packages: false,
        };
        hosts.install_for_rust_tests(counts)?;
        let program = DayflyBinary::of_quick_build(workspace);
        for suite in ClientSuite::value_variants() {
            let is_due = is_nightly || selection.is_partial() || (!bless && !NIGHTLY_SUITES.contains(suite));
            if is_due && selection.includes(&suite.label()) {
                hosts.jobs.push(suite.job(workspace, program.path(), &selection.test_filters(&suite.label()))?);
            }
        }
        if is_nightly {
            hosts.install_for_nightly(counts)?;
        }
        Ok(hosts)
    }

    fn install_for_rust_tests(&mut self, counts: &mut TestCounts) -> Result<()> {
        let (workspace, selection) = (self.workspace, self.selection);
        upgrade::export_to(&[EarlierBuild::pinned(workspace)?], &mut self.environment)?;
        if selection.needs(Need::Lambda) {
            lambda::python(workspace)?;
        }
        if selection.needs(Need::PyJwt) {
            pyjwt::export_to(workspace, &mut self.environment)?;
        }
        if selection.needs(Need::ObjectStores) && !object_stores::export_to(workspace, &mut self.environment)? {
            self.lacks_object_stores = true;
            counts.skip(object_stores::TESTS, object_stores::MISSING);
        }
        Ok(())
    }

    fn install_for_nightly(&mut self, counts: &mut TestCounts) -> Result<()> {
        if !self.selection.is_partial() {
            templates::check(self.workspace)?;
        }
        if self.selection.includes("broker-tests") {
            self.current_broker = Installation::current(self.workspace)?;
            if self.current_broker.is_none() {
                counts.skip("tests on the current RabbitMQ", "needs micromamba on the PATH");
            }
        }
        if self.selection.includes(other_systems::LABEL) {
            match other_systems::missing_requirement() {
                Some(reason) => counts.skip(other_systems::LABEL, reason),
                None => self.jobs.push(other_systems::job(self.workspace)?),
            }
        }
        if self.selection.includes("packages") {
            self.tests_packages = debian::is_root()?;
            match self.tests_packages {
                true => packages::install_test_tools()?,
                false => counts.skip("package tests", packages::NEEDS_ROOT),
            }
        }
        Ok(())
    }

    /// Builds the Spin applications and the Node host, and checks their components unless only some
    /// jobs run.
    pub(super) fn build_guests(&mut self, replica: &BuiltComponent, counts: &mut TestCounts) -> Result<()> {
        let (workspace, selection, bless) = (self.workspace, self.selection, self.bless);
        let machine_paths = &machine_paths(workspace)?;
        let mut check = |artifact: Artifact<'_>| match selection.is_partial() {
            true => Ok(()),
            false => artifact::check(workspace, &artifact, bless, counts),
        };
        if selection.needs(Need::Spin) {
            // The emulator runs only the newest guest, but a real Spin may need the other.
            let applications = match selection.level == Level::All || env::var_os("DAYFLY_SPIN").is_some() {
                true => SpinPackage::package_all(workspace, replica)?,
                false => vec![SpinPackage::package_newest(workspace, replica)?],
            };
            for SpinPackage { release, guest, .. } in &applications {
                let (name, golden, imports) = (release.tests, release.golden, &spin::GUEST_IMPORTS);
                check(Artifact { name, bytes: guest, golden, imports, machine_paths })?;
            }
            applications[0].export_to(&mut self.environment);
            self.spin = applications.into_iter().next();
        }
        if selection.needs(Need::Embedded) {
            let host = host_component::build(workspace, replica.profile)?;
            let (golden, imports) = (host_component::GOLDEN, &host_component::IMPORTS);
            check(Artifact { name: "host_component", bytes: &host.bytes, golden, imports, machine_paths })?;
            embedded::transpile(workspace, replica, &host)?;
        }
        Ok(())
    }

    /// Builds the packages that contain a native binary.
    pub(super) fn package(mut self, binaries: &[TestBinary]) -> Result<Self> {
        let workspace = self.workspace;
        let (program, bootstrap) = match self.is_deployed {
            true => (DayflyBinary::build(workspace, &[])?, Bootstrap::Deployed),
            false => (DayflyBinary::of_quick_build(workspace), Bootstrap::OfQuickBuild),
        };
        if self.selection.needs(Need::Lambda) {
            let packager = Packager::new(workspace, bootstrap);
            packager.export_to(&packager.package_local(&program)?, &mut self.environment)?;
        }
        if let Some(application) = &self.spin {
            application.warm_cache(&quick_build::directory(workspace).join("spin-emulator"))?;
        }
        if self.tests_packages {
            self.jobs.push(packages::job(workspace, &program)?);
        }
        if let Some(current) = self.current_broker.take() {
            self.jobs.push(broker_tests::job(current, workspace, binaries, &VERSION_DEPENDENT)?);
        }
        Ok(self)
    }

    /// Adds the jobs and their environment variables, and removes the job that cannot run.
    pub(super) fn add_to(self, jobs: &mut Vec<Job<'a>>, common: &mut Command) {
        command::copy_environment(common, &self.environment);
        jobs.retain(|job| !self.lacks_object_stores || job.label() != object_stores::TESTS);
        jobs.extend(self.jobs);
    }
}
