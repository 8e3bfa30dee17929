//! Tests all features together against the reference model in `src/features`, and replays seeds
//! that found bugs. `DAYFLY_SEEDS` sets the number of seeds and `DAYFLY_FIRST_SEED` the first one.
//! `DAYFLY_TEST_TRACE=1` prints every frame.

use std::path::Path;

use anyhow::{Result, ensure};
use dayfly_core::cell::DataType;
use dayfly_simulation::features::{Situation, replay_without_renewals, run_seeds};
use dayfly_simulation::seeds::{require_coverage, seeds};

#[test]
fn combined_features_match_the_reference_model() {
    let report = run_seeds(seeds(200), None);
    println!("{report}");
    let histories = Path::new(env!("CARGO_TARGET_TMPDIR")).join("features");
    report.save_histories(&histories).unwrap();
    assert!(report.violations.is_empty(), "broken rules: {:?}; see {}", report.violations.keys(), histories.display());
}

/// Something that at least one seed must reach.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CoverageTarget {
    Situation(Situation),
    /// The model predicts a read of the type with this name exactly.
    ExactReadOf(&'static str),
}

#[test]
fn workload_reaches_every_situation() -> Result<()> {
    const PINNED: &[u64] = &[0, 1, 2, 3, 5, 7];
    let situations = Situation::ALL.map(CoverageTarget::Situation);
    let reads = DataType::ALL.map(|data_type| CoverageTarget::ExactReadOf(data_type.name()));
    require_coverage(PINNED, situations.into_iter().chain(reads), |seed| {
        let report = run_seeds(seed..seed + 1, None);
        ensure!(report.violations.is_empty(), "{report}");
        let situations = report.situations.into_keys().map(CoverageTarget::Situation);
        Ok(situations.chain(report.exact_reads.into_keys().map(CoverageTarget::ExactReadOf)).collect())
    })
}

#[test]
fn model_predicts_most_reads_exactly() {
    let report = run_seeds(0..20, None);
    let [exact, all] = [Situation::ExactRead, Situation::Read].map(|situation| report.situations[&situation]);
    println!("the model predicts {exact} of {all} reads exactly");
    assert!(2 * exact > all);
}

#[test]
fn overwriting_an_expired_item_is_safe_under_faults() {
    for seed in [171_069, 178_710, 180_057, 198_435] {
        let report = replay_without_renewals(seed);
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn ivar_ignores_ttl_of_losing_write_after_deletion() {
    let report = replay_without_renewals(208_765);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn replaced_ttl_stays_void_if_its_successor_is_ignored() {
    let report = replay_without_renewals(305_045);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn retry_keeps_its_ttl_if_peers_collected_the_others() {
    let report = replay_without_renewals(309_423);
    assert!(report.violations.is_empty(), "{report}");
}

fn assert_seeds_pass(seeds: &[u64]) {
    for seed in seeds {
        let report = run_seeds(*seed..seed + 1, None);
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn overwritten_value_stays_hidden_after_a_long_outage() {
    assert_seeds_pass(&[221]);
}

#[test]
fn ttl_that_is_set_concurrently_with_a_deletion_applies() {
    assert_seeds_pass(&[409, 438, 663, 1042, 2541, 2707]);
}

#[test]
fn renewal_that_is_concurrent_with_a_deletion_spares_the_next_value() {
    assert_seeds_pass(&[985, 1543, 1813]);
}

#[test]
fn deletion_from_a_long_outage_applies_unless_it_could_cancel_a_sum() {
    assert_seeds_pass(&[1739, 1824, 10_008_145]);
}

#[test]
fn retried_expire_yields_only_to_a_ttl_that_applies_to_its_values() {
    assert_seeds_pass(&[1364, 2283, 10_007_386]);
}

#[test]
fn value_that_was_written_with_a_ttl_expires() {
    assert_seeds_pass(&[15, 16, 47, 173, 220, 249, 6353]);
}

#[test]
fn stale_deadline_does_not_become_the_fallback_of_a_newer_generation() {
    assert_seeds_pass(&[836, 2033, 2687]);
}

#[test]
fn rejected_batch_does_not_end_a_ttl() {
    assert_seeds_pass(&[5157, 5711, 5756]);
}

#[test]
fn stale_expire_spares_a_value_whose_ttl_began_in_the_same_millisecond() {
    assert_seeds_pass(&[10_566]);
}

#[test]
fn ttl_from_a_slower_clock_is_not_taken_for_a_deleted_one() {
    assert_seeds_pass(&[5504]);
}

#[test]
fn writes_from_an_outage_are_resent_as_soon_as_it_ends() {
    assert_seeds_pass(&[886]);
}

#[test]
fn withheld_deletion_does_not_wait_for_an_unreachable_peer() {
    assert_seeds_pass(&[4153]);
}

#[test]
fn item_is_not_assigned_to_a_ttl_that_was_shortened_before_it() {
    assert_seeds_pass(&[6_003_688, 6_004_758, 6_005_725, 6_007_267]);
}

#[test]
fn total_that_is_passed_on_brings_its_ttl() {
    assert_seeds_pass(&[6_000_691]);
}

#[test]
fn retried_expire_yields_to_a_ttl_that_can_still_take_its_values() {
    assert_seeds_pass(&[6_001_177]);
}

#[test]
fn folding_does_not_undo_the_removal_of_a_ttl() {
    assert_seeds_pass(&[6_005_103, 20_000_698]);
}

#[test]
fn ttls_survive_the_writes_and_retries_of_a_bootstrapping_replica() {
    assert_seeds_pass(&[6_009_808, 7_001_004, 7_001_539, 7_001_961]);
}

#[test]
fn late_deletion_does_not_revive_expired_values() {
    assert_seeds_pass(&[7_003_498]);
}

#[test]
fn value_from_a_long_outage_arrives_with_its_latest_ttl() {
    assert_seeds_pass(&[10_000_331]);
}

#[test]
fn extension_applies_to_a_lifetime_that_was_concurrent_with_a_deleted_one() {
    assert_seeds_pass(&[10_000_951]);
}

#[test]
fn cancelling_a_deleted_increment_spares_a_ttl_whose_total_is_in_transit() {
    assert_seeds_pass(&[10_002_753]);
}

#[test]
fn ending_a_deleted_ttl_does_not_restore_an_overruled_deadline() {
    assert_seeds_pass(&[10_004_139, 10_005_585, 10_007_513, 21_009_804]);
}

#[test]
fn undelivered_ttl_of_a_decrement_does_not_expire_the_stock() {
    assert_seeds_pass(&[22_004_382]);
}

#[test]
fn deletion_of_a_retried_increment_waits_for_the_bootstrap() {
    assert_seeds_pass(&[10_004_522]);
}

#[test]
fn two_retried_expires_do_not_both_yield() {
    assert_seeds_pass(&[10_009_944]);
}

#[test]
fn model_accepts_recognized_and_simultaneous_retries() {
    assert_seeds_pass(&[14_000_190, 14_000_438, 18_005_330, 21_000_893, 2768, 27_011_504, 27_012_242]);
}

#[test]
fn token_of_a_read_covers_the_writes_that_are_withheld_after_an_outage() {
    assert_seeds_pass(&[15_002_959]);
}

#[test]
fn item_that_is_deleted_and_recreated_within_a_millisecond_keeps_its_new_ttl() {
    assert_seeds_pass(&[16_002_555, 21_009_592]);
}

#[test]
fn deleting_a_retry_ends_the_ttl_that_the_first_attempt_had_inherited() {
    assert_seeds_pass(&[16_008_727]);
}

#[test]
fn key_that_a_late_deadline_hides_for_a_moment_keeps_its_ttl() {
    assert_seeds_pass(&[17_009_527]);
}

#[test]
fn record_that_overtakes_its_increment_is_not_taken_for_a_deletion() {
    assert_seeds_pass(&[18_009_185]);
}

#[test]
fn values_of_a_retried_expire_follow_a_ttl_that_turns_out_to_be_shortened() {
    assert_seeds_pass(&[19_000_923]);
}

#[test]
fn fallback_whose_ttl_was_removed_is_not_written_again() {
    assert_seeds_pass(&[14_001_024, 14_002_964]);
}

#[test]
fn merging_the_attempts_of_a_retry_leaves_each_value_its_ttl() {
    assert_seeds_pass(&[64, 174, 988, 1026, 1027, 1250]);
}

#[test]
fn request_does_not_restore_an_expired_value() {
    assert_seeds_pass(&[281, 289, 638, 707, 1285, 1522, 1592]);
}

#[test]
fn write_keeps_the_ttl_of_a_value_that_is_still_missing() {
    assert_seeds_pass(&[316, 1358]);
}

#[test]
fn collecting_a_cancelled_attempt_spares_the_other_one() {
    assert_seeds_pass(&[101, 1123, 27_022_404, 27_042_182]);
}

#[test]
fn whole_key_captures_a_total_that_replaced_the_listed_one() {
    assert_seeds_pass(&[804, 2207, 2320, 2442]);
}

#[test]
fn capture_does_not_apply_a_deadline_from_before_the_write() {
    assert_seeds_pass(&[1471, 27_013_223]);
}

#[test]
fn ttl_whose_values_have_expired_captures_nothing() {
    assert_seeds_pass(&[27_010_957, 27_011_579, 27_013_120, 27_027_786]);
}

#[test]
fn expired_loser_does_not_shorten_the_ttl_of_a_later_write() {
    assert_seeds_pass(&[332, 1452, 27_032_857]);
}

#[test]
fn removing_a_duplicate_does_not_restore_a_captured_value() {
    assert_seeds_pass(&[2327, 27_010_423]);
}

#[test]
fn value_whose_deletion_was_missed_does_not_outlive_its_deadline() {
    assert_seeds_pass(&[27_011_390, 27_029_336]);
}

#[test]
fn new_ttl_of_a_key_spares_the_items_of_an_earlier_generation() {
    assert_seeds_pass(&[27_011_135, 27_012_183]);
}

#[test]
fn retry_does_not_yield_to_an_older_ttl_than_it_replaced() {
    assert_seeds_pass(&[27_012_834]);
}

#[test]
fn model_accepts_a_deletion_that_overtakes_a_renewed_value() {
    assert_seeds_pass(&[27_012_380, 27_012_440, 27_022_529]);
}

#[test]
fn collection_does_not_restore_a_captured_value() {
    assert_seeds_pass(&[27_021_464, 27_024_046, 27_025_206, 27_026_176]);
}

#[test]
fn write_under_the_ttl_of_an_old_checkpoint_is_kept() {
    assert_seeds_pass(&[27_020_746, 27_027_515]);
}

#[test]
fn first_ttl_and_free_write_of_one_millisecond_stay_apart() {
    assert_seeds_pass(&[27_023_036, 27_023_413, 27_025_718, 27_027_107, 27_027_191, 27_027_313]);
}

#[test]
fn new_ttl_keeps_an_expired_value_whose_extension_is_in_transit() {
    assert_seeds_pass(&[27_026_114, 27_027_015]);
}

#[test]
fn window_captures_although_its_writer_has_an_expired_total() {
    assert_seeds_pass(&[27_023_472]);
}

#[test]
fn write_keeps_the_cover_of_a_generation_that_is_still_missing() {
    assert_seeds_pass(&[27_028_840, 27_030_033]);
}

#[test]
fn new_ttl_applies_to_every_value_and_generation_that_it_saw() {
    assert_seeds_pass(&[27_029_846, 27_030_836, 27_031_833]);
}

#[test]
fn total_from_before_a_ttl_does_not_join_its_writers_next_window() {
    assert_seeds_pass(&[27_032_776]);
}

#[test]
fn model_accepts_late_captures_and_collections() {
    assert_seeds_pass(&[27_028_052, 27_033_868]);
}

#[test]
fn retry_is_not_rejected_while_its_first_attempt_is_at_the_combiner() {
    assert_seeds_pass(&[27_041_195]);
}

#[test]
fn concurrent_first_ttls_of_a_counter_expire_separately() {
    assert_seeds_pass(&[18_009_310]);
}
