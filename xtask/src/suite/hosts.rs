//! What `--ci` and `--all` add to the suite: the packages of Lambda, Spin and Node.js, and the jobs
//! that need them or further tools.

use std::env;
use std::process::Command;

use anyhow::Result;
use clap::ValueEnum;

use super::TestArgs;
use super::plan::Level;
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
use crate::toolchain::{Toolchain, ToolchainKind};
use crate::upgrade::{self, EarlierBuild};
use crate::workspace::Workspace;
use crate::{command, debian, embedded, host_component, object_stores, packages, pyjwt, quick_build, templates};

/// The client suites that run only with `--all`.
const NIGHTLY_SUITES: [ClientSuite; 4] =
    [ClientSuite::LambdaNodes, ClientSuite::Runtimes, ClientSuite::Outage, ClientSuite::Schemathesis];

pub(super) struct OtherHosts<'a> {
    workspace: &'a Workspace,
    args: TestArgs,
    packager: Packager<'a>,
    /// Holds the environment variables that locate the packages and tools.
    environment: Command,
    jobs: Vec<Job<'a>>,
    /// The application that the emulator runs, once it is built.
    spin: Option<SpinPackage>,
    has_object_stores: bool,
    current_broker: Option<Installation>,
    tests_packages: bool,
}

impl<'a> OtherHosts<'a> {
    /// Installs the tools, and counts the tests for which one is missing as skipped.
    pub(super) fn install(workspace: &'a Workspace, args: TestArgs, counts: &mut TestCounts) -> Result<Self> {
        let bootstrap = if args.all { Bootstrap::Deployed } else { Bootstrap::OfQuickBuild };
        let mut environment = Command::new("none");
        lambda::python(workspace)?;
        pyjwt::export_to(workspace, &mut environment)?;
        upgrade::export_to(&[EarlierBuild::pinned(workspace)?], &mut environment)?;
        let mut hosts = Self {
            workspace,
            args,
            packager: Packager::new(workspace, bootstrap),
            has_object_stores: object_stores::export_to(workspace, &mut environment)?,
            environment,
            jobs: Vec::new(),
            spin: None,
            current_broker: None,
            tests_packages: false,
        };
        if !hosts.has_object_stores {
            counts.skip(object_stores::TESTS, object_stores::MISSING);
        }
        let program = DayflyBinary::of_quick_build(workspace);
        for suite in ClientSuite::value_variants() {
            if args.all || (args.ci && !NIGHTLY_SUITES.contains(suite)) {
                hosts.jobs.push(suite.job(workspace, program.path())?);
            }
        }
        if args.all {
            hosts.install_for_nightly(counts)?;
        }
        Ok(hosts)
    }

    fn install_for_nightly(&mut self, counts: &mut TestCounts) -> Result<()> {
        templates::check(self.workspace)?;
        self.current_broker = Installation::current(self.workspace)?;
        if self.current_broker.is_none() {
            counts.skip("tests on the current RabbitMQ", "needs micromamba on the PATH");
        }
        self.tests_packages = debian::is_root()?;
        match self.tests_packages {
            true => packages::install_test_tools()?,
            false => counts.skip("package tests", packages::NEEDS_ROOT),
        }
        Ok(())
    }

    /// Builds and checks the Spin applications and the runtime component, and builds the Node host.
    pub(super) fn build_guests(
        &mut self,
        toolchain: &Toolchain,
        replica: &BuiltComponent,
        counts: &mut TestCounts,
    ) -> Result<()> {
        let (workspace, bless) = (self.workspace, self.args.bless);
        let machine_paths = &machine_paths(workspace, toolchain)?;
        // The emulator runs only the newest guest, but a real Spin may need the other.
        let applications = match self.args.level() == Level::All || env::var_os("DAYFLY_SPIN").is_some() {
            true => SpinPackage::package_all(workspace, toolchain, replica)?,
            false => vec![SpinPackage::package_newest(workspace, toolchain, replica)?],
        };
        for SpinPackage { release, guest, .. } in &applications {
            let (name, golden, imports) = (release.tests, release.golden, &spin::GUEST_IMPORTS);
            artifact::check(
                workspace,
                &Artifact { name, bytes: guest, golden, imports, machine_paths },
                bless,
                counts,
            )?;
        }
        applications[0].export_to(&mut self.environment);
        self.spin = applications.into_iter().next();
        let host = Artifact {
            name: "host_component",
            bytes: &host_component::build(workspace, toolchain)?.bytes,
            golden: host_component::GOLDEN,
            imports: &host_component::IMPORTS,
            machine_paths,
        };
        artifact::check(workspace, &host, bless, counts)?;
        embedded::build(workspace, toolchain).map(drop)
    }

    /// Builds the packages that contain a native binary. With `--all`, they contain the binary that
    /// users run.
    pub(super) fn package(mut self, forced: Option<ToolchainKind>, binaries: &[TestBinary]) -> Result<Self> {
        let workspace = self.workspace;
        let program = match self.args.all {
            true => DayflyBinary::build(workspace, forced, &[])?,
            false => DayflyBinary::of_quick_build(workspace),
        };
        self.packager.export_to(&self.packager.package_x86_64(&program)?, &mut self.environment)?;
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
        jobs.retain(|job| self.has_object_stores || job.label() != object_stores::TESTS);
        jobs.extend(self.jobs);
    }
}
