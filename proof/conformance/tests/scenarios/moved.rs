//! Programs that move themselves from node to node between their steps, and say what they say on the host, where they stay.

use super::scripts::{same_everywhere, same_with};
use dunix_conformance::{Lab, Scenario, Verdict, amount};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::long("children_have_the_memory_of_their_fork", |lab| brood(lab, "")),
    Scenario::new("children_have_no_wiped_memory_of_siblings", |lab| brood(lab, "wiped")),
    Scenario::new("ends_that_the_parent_closes_get_relays", |lab| belated(lab, "closed")),
    Scenario::new("ends_that_the_parent_keeps_lose_nothing", |lab| belated(lab, "kept")),
    Scenario::new("an_end_waits_for_a_late_relay", |lab| belated(lab, "unread")),
    Scenario::new("a_reader_s_end_comes_before_his_next_word", |lab| belated(lab, "refused")),
    Scenario::new("unread_connections_delay_ends_once", |lab| {
        same_here(lab, include_str!("stalled.py"), "")
    }),
    Scenario::new("writes_of_withheld_pages_stall_no_node", |lab| withheld(lab, "writes")),
    Scenario::new("reads_into_withheld_pages_stall_no_node", |lab| withheld(lab, "reads")),
    Scenario::new("a_late_read_misses_the_next_program", |lab| withheld(lab, "replaced")),
    Scenario::new("a_late_call_lacks_the_next_program_s_rights", |_| {
        // It stalls its node, and leaves a mount.
        withheld(&Lab::start(1)?, "promoted")
    }),
    Scenario::new("far_calls_load_a_user_s_pages", |lab| withheld(lab, "unloaded")),
    Scenario::new("splices_from_sockets_stall_no_node", |lab| {
        same_here(lab, include_str!("splicers.py"), "")
    }),
    Scenario::new("locked_pipes_with_relays_stall_no_node", |lab| jammed(lab, "relayed")),
    Scenario::new("calls_on_locked_pipes_stall_no_node", |lab| jammed(lab, "called")),
    Scenario::new("ends_of_locked_pipes_stall_no_node", |lab| jammed(lab, "closed")),
    Scenario::new("locked_pipes_keep_no_exec_waiting", |lab| jammed(lab, "inherited")),
    Scenario::new("unread_tcp_delays_no_end", |lab| {
        same_here(lab, include_str!("backed_up.py"), "")
    }),
    Scenario::new("memory_policies_move", memory_policies_move),
    Scenario::new("random_state_stays_behind", |lab| same(lab, include_str!("droppable.py"), "")),
    Scenario::new("leases_are_broken", |lab| leases(lab, "broken")),
    Scenario::new("descriptors_signal_other_nodes", |lab| heralds(lab, "process")),
    Scenario::new("descriptors_signal_near_holders_at_once", |lab| heralds(lab, "holder")),
    Scenario::new("descriptors_signal_groups", |lab| heralds(lab, "group")),
    Scenario::new("descriptors_signal_by_the_setters_rights", |lab| heralds(lab, "rights")),
    Scenario::new("terminals_signal_their_foreground", |lab| heralds(lab, "terminal")),
    Scenario::new("moves_let_nobody_signal_more", |lab| remembered(lab, "owners")),
    Scenario::new("leases_signal_by_the_setters_rights", |lab| remembered(lab, "leases")),
    Scenario::new("who_comes_home_becomes_no_owner", |lab| remembered(lab, "ownerless")),
    Scenario::new("memory_of_an_earlier_program_stays_gone", |lab| remembered(lab, "memory")),
    Scenario::new("memory_without_a_name_keeps_its_owner", |lab| remembered(lab, "nameless")),
    Scenario::new("far_files_of_proc_go_by_the_callers_rights", |lab| remembered(lab, "afar")),
    Scenario::new("roots_descriptors_signal_anybody", |lab| remembered(lab, "named")),
    Scenario::new("memory_stays_gone_after_any_exec", |lab| remembered(lab, "former")),
    Scenario::new("set_uid_programs_move_with_files_of_proc", |lab| remembered(lab, "privileged")),
    Scenario::new("older_files_of_proc_hold_set_uid_programs", |lab| remembered(lab, "older")),
    Scenario::new("owners_miss_nothing_while_they_move", |lab| remembered(lab, "meanwhile")),
    Scenario::new("leases_move", |lab| leases(lab, "moved")),
    Scenario::new("running_programs_are_not_changed", running_programs_are_not_changed),
    Scenario::long("thousands_of_descriptors_move", |lab| thousands_move(lab, "2")),
    // So often that the daemons run out of descriptors if each move leaves relays behind.
    Scenario::long("thousands_of_descriptors_move_on", |lab| thousands_move(lab, "12")),
    Scenario::new("rights_of_threads_move", |lab| threads(lab, "moved")),
    Scenario::new("rights_of_threads_count", |lab| threads(lab, "calls")),
    Scenario::new("restartable_sequences_move", |lab| threads(lab, "sequences")),
    Scenario::new("threads_find_one_another", |lab| threads(lab, "siblings")),
    Scenario::new("threads_keep_what_they_unshare", |lab| threads(lab, "apart")),
    Scenario::new("processes_keep_what_they_have_in_common", |lab| threads(lab, "common")),
    Scenario::new("threads_outlive_the_first", |lab| threads(lab, "alone")),
    Scenario::new("opener_of_a_replaced_fifo_moves", |lab| threads(lab, "fifo_replaced")),
    Scenario::new("fifos_are_replaced_during_opens", |lab| threads(lab, "fifo_raced")),
    Scenario::new("client_of_a_removed_socket_moves", |lab| threads(lab, "socket_removed")),
    Scenario::new("getcwd_outlasts_renames", |lab| threads(lab, "cwd_raced")),
    Scenario::new("locked_folders_make_no_circle", |lab| threads(lab, "folders_locked")),
    Scenario::new("unread_events_of_aio_move", |lab| aio(lab, "unread")),
    Scenario::new("aio_in_flight_holds_a_process", |lab| aio(lab, "flying")),
    Scenario::new("no_move_cuts_a_request_of_aio", |lab| aio(lab, "within")),
    Scenario::new("no_ignored_signal_cuts_a_request_of_aio", |lab| aio(lab, "ignored")),
    Scenario::new("aio_reaches_what_stayed_behind", |lab| aio(lab, "behind")),
    Scenario::new("wake_op_waits_for_its_page", |lab| {
        same_here(lab, include_str!("wake_op.py"), "")
    }),
    Scenario::new("locks_of_nameless_files_move", |lab| unnamed(lab, "files")),
    Scenario::new("mappings_of_nameless_files_move", |lab| unnamed(lab, "shared")),
    Scenario::new("mappings_longer_than_the_machine_move", |lab| unnamed(lab, "vast")),
    Scenario::new("lists_of_mappings_are_read_on", |lab| unnamed(lab, "listed")),
    Scenario::new("locks_of_mapped_memory_move", |lab| unnamed(lab, "memory")),
    Scenario::new("files_about_threads_move", |lab| unnamed(lab, "threads")),
    Scenario::new("files_about_threads_keep_jails_and_locks", |lab| unnamed(lab, "staying")),
    Scenario::new("members_without_numbers_move", |lab| unnamed(lab, "members")),
    Scenario::new("settings_move", |lab| settings(lab, "moved")),
    Scenario::new("settings_outlast_an_exec", |lab| settings(lab, "executed")),
    Scenario::new("links_lead_to_terminals_of_other_nodes", |lab| idioms(lab, "linked_terminal")),
    Scenario::new("links_lead_to_memory_of_other_nodes", |lab| idioms(lab, "linked_memory")),
    Scenario::new("a_search_passes_memory_of_other_nodes", |lab| idioms(lab, "searched_memory")),
    Scenario::new("an_unread_counter_wakes_its_loop", |lab| idioms(lab, "unread_counter")),
    Scenario::new("closed_counters_keep_no_loop", |lab| idioms(lab, "busy_neighbours")),
    Scenario::new("who_is_not_accepted_yet_moves", |lab| sockets(lab, "unaccepted")),
    Scenario::new("any_address_is_the_machines_own", |lab| sockets(lab, "anywhere")),
    Scenario::new("tracers_attach_to_who_moves", |lab| overlooked(lab, "attached")),
    Scenario::new("shutdown_ends_a_wait_for_datagrams", |lab| sockets(lab, "shut")),
    Scenario::new("sleeps_count_processor_time_over_moves", |lab| overlooked(lab, "computed")),
    Scenario::new("control_data_is_sent_from_afar", |lab| sockets(lab, "control")),
    Scenario::long("any_step_with_sockets_moves", |lab| steps(lab, "sockets")),
    Scenario::long("any_step_with_pairs_moves", |lab| steps(lab, "pairs")),
    Scenario::long("any_step_with_files_moves", |lab| steps(lab, "files")),
    Scenario::long("any_step_with_signals_moves", |lab| steps(lab, "signals")),
    Scenario::long("any_step_with_processes_moves", |lab| steps(lab, "processes")),
    Scenario::new("moves_give_writers_no_room", |lab| sockets(lab, "stalled")),
    Scenario::new("connections_hold_little_more", |lab| sockets(lab, "ahead")),
    Scenario::new("watches_hear_nothing_of_the_past", |lab| overlooked(lab, "past")),
    Scenario::new("watchers_hear_when_writers_are_done", |lab| overlooked(lab, "unfinished")),
    Scenario::new("mappings_keep_their_files", |lab| overlooked(lab, "replaced")),
    Scenario::new("what_others_set_moves", |lab| overlooked(lab, "managed")),
    Scenario::new("what_others_renamed_moves", |lab| overlooked(lab, "renamed")),
    Scenario::new("directories_are_found_at_other_parents", |lab| overlooked(lab, "carried")),
    Scenario::new("files_without_names_are_gone_to", |lab| overlooked(lab, "nameless")),
    Scenario::new("no_readiness_is_lost", |lab| sockets(lab, "woken")),
    Scenario::new("clients_with_paths_connect_from_anywhere", |lab| sockets(lab, "correspondents")),
    Scenario::new("refusals_end_waits_from_afar", |lab| sockets(lab, "refused")),
    Scenario::new("rare_calls_work_from_afar", |lab| sockets(lab, "rare")),
    Scenario::new("calls_find_what_was_mapped", |lab| overlooked(lab, "gathered")),
    Scenario::new("traced_readers_find_what_was_mapped", |lab| overlooked(lab, "untold")),
    Scenario::new("no_processor_time_is_lost", |lab| overlooked(lab, "timed")),
    Scenario::new("offsets_are_shared_with_sleepers", |lab| overlooked(lab, "sleeper")),
    Scenario::new("own_folders_of_proc_go_along", |lab| overlooked(lab, "own_folder")),
    Scenario::new("locked_folders_are_found_again", |lab| overlooked(lab, "locked_folder")),
    Scenario::new("files_renamed_at_once_are_reported", |lab| often(lab, "saved")),
    Scenario::new("files_are_watched_by_links", |lab| overlooked(lab, "linked_watch")),
    Scenario::new("absent_acls_are_removed", |lab| overlooked(lab, "unlisted")),
    Scenario::new("copies_from_afar_are_checked", |lab| overlooked(lab, "copied")),
    Scenario::new("terminals_are_set_from_constants", |lab| overlooked(lab, "constants")),
    Scenario::new("namespaces_are_entered_by_a_process", |lab| overlooked(lab, "entered")),
    Scenario::new("acls_are_used_from_afar", |lab| overlooked(lab, "listed_afar")),
    Scenario::new("names_lost_at_once_are_reported", |lab| often(lab, "short_lived")),
    Scenario::new("groups_move_with_unfollowed_files", |lab| {
        same_here(lab, include_str!("overlooked.py"), "unfollowed")
    }),
    Scenario::new("halves_of_sockets_are_polled", |lab| sockets(lab, "halved")),
    Scenario::new("closed_pairs_hang_up", |lab| sockets(lab, "hung_up")),
    Scenario::new("closed_connections_hang_up", |lab| sockets(lab, "left")),
    Scenario::new("who_has_memory_goes_to_a_mapping", |lab| overlooked(lab, "followed")),
    Scenario::new("sharers_of_a_set_move_as_one", |lab| overlooked(lab, "inherited_set")),
    Scenario::new("sets_move_beside_messages", |_| {
        // A node remembers for good that a set was sent.
        same_here(&Lab::start(3)?, include_str!("overlooked.py"), "bystanding_set")
    }),
    Scenario::new("sets_mistake_no_counter", |lab| overlooked(lab, "mistaken")),
    Scenario::new("names_end_with_their_listeners", |lab| sockets(lab, "freed")),
    Scenario::new("long_reads_and_writes_are_whole", |lab| overlooked(lab, "long")),
    Scenario::new("long_datagrams_are_whole", |lab| sockets(lab, "wide")),
    Scenario::new("files_elsewhere_keep_to_the_limit", |lab| overlooked(lab, "limited")),
    Scenario::new("faulty_buffers_lose_no_bytes", |lab| overlooked(lab, "faulty")),
    Scenario::new("status_has_all_groups", |lab| overlooked(lab, "member")),
    Scenario::new("sockets_elsewhere_know_their_user", |lab| sockets(lab, "known")),
    Scenario::new("connections_wait_for_a_descriptor", |lab| sockets(lab, "full")),
    Scenario::new("status_needs_no_room_in_files", |lab| overlooked(lab, "forbidden")),
    Scenario::new("writes_elsewhere_keep_their_flags", |lab| overlooked(lab, "flagged")),
    Scenario::new("appends_by_flag_overwrite_nothing", |lab| overlooked(lab, "appended")),
    Scenario::new("others_open_what_was_left_behind", |lab| overlooked(lab, "borrowed")),
    Scenario::new("what_is_taken_outlives_its_close", |lab| overlooked(lab, "snatched")),
    Scenario::new("endless_timers_move", |lab| overlooked(lab, "endless")),
    Scenario::new("sockets_are_owned_by_ioctl", |lab| sockets(lab, "owned")),
    Scenario::new("scripts_are_executed_by_descriptor", |lab| overlooked(lab, "scripted")),
    Scenario::new("conditions_inherit_priority", |lab| overlooked(lab, "requeued")),
    Scenario::new("waits_end_without_zombies", |lab| overlooked(lab, "unreaped")),
    Scenario::new("semaphores_stay_themselves", |lab| overlooked(lab, "semaphore")),
    Scenario::new("signals_are_raised_again", |lab| overlooked(lab, "reraised")),
    Scenario::new("who_ends_is_still_there", |lab| overlooked(lab, "ending")),
    Scenario::new("descriptors_name_their_processes", |lab| overlooked(lab, "identified")),
    Scenario::new("peekers_hear_of_further_bytes", |lab| sockets(lab, "peeked")),
    Scenario::new("last_bytes_outlast_a_reset", |lab| sockets(lab, "dismissed")),
    Scenario::new("closes_release_writers", |lab| sockets(lab, "stuck")),
    Scenario::new("names_outlast_a_hang_up", |lab| sockets(lab, "forsaken")),
    Scenario::new("who_reads_no_more_cuts_writers_off", |lab| sockets(lab, "unheard")),
    Scenario::new("shut_ends_and_errors_move", |lab| sockets(lab, "deafened")),
    Scenario::new("relays_tell_who_sends", |lab| sockets(lab, "introduced")),
    Scenario::new("select_keeps_high_members", |lab| sockets(lab, "selected")),
    Scenario::new("terminals_signal_from_afar", |lab| overlooked(lab, "prodded")),
    Scenario::new("pipes_are_opened_the_other_way", |lab| overlooked(lab, "turned")),
    Scenario::new("who_is_killed_while_taken_along_ends", |lab| often(lab, "bereaved")),
    Scenario::new("root_manages_all_objects_of_ipc", |lab| overlooked(lab, "overruled")),
    Scenario::new("calls_go_by_attributes_set_elsewhere", |lab| {
        same_here(lab, include_str!("recalled.py"), "")
    }),
    Scenario::new("a_folder_that_is_passed_through_shows_its_changes", |lab| {
        same_here(lab, include_str!("passed.py"), "")
    }),
    Scenario::long("a_folder_is_changed_and_passed_through_by_chance", |lab| {
        same_here(lab, include_str!("trodden.py"), "4x20000")
    }),
    Scenario::new("masters_hang_up_from_afar", |lab| overlooked(lab, "deserted")),
    Scenario::long("streams_end_for_who_blocks", |lab| ends(lab, "blocking")),
    Scenario::long("streams_end_for_who_polls", |lab| ends(lab, "levels")),
    Scenario::long("streams_end_for_who_waits_for_edges", |lab| ends(lab, "edges")),
    Scenario::new("no_edge_is_lost", |lab| same_here(lab, include_str!("sockets.py"), "edged")),
    Scenario::new("locks_of_memory_files_hold", |lab| overlooked(lab, "held")),
    Scenario::new("who_is_stopped_moves_so", who_is_stopped_moves_so),
    Scenario::new("signals_end_waits_that_move", |lab| {
        interrupted(lab, "signals n1,n2 n2,n1 n2,n3")
    }),
    Scenario::long("signals_end_waits_that_move_on", |lab| {
        interrupted(lab, "signals n1,n2,n1 n2,n1,n2 n1,n2,n3")
    }),
    Scenario::long("signals_end_waits_at_any_instant", |lab| interrupted(lab, "gusts 5")),
    Scenario::new("signals_do_not_starve_calls", |_| {
        pelted(&Lab::start_distant(3, "1ms")?, "prompt")
    }),
    Scenario::new("execs_end_between_signals", |lab| signalled(lab, "profiled")),
    Scenario::new("bad_linkers_are_refused", |lab| signalled(lab, "linkers")),
    Scenario::new("all_signalfds_tell_of_children", |lab| signalled(lab, "signalfds")),
    Scenario::new("vmin_outlasts_moves", |lab| signalled(lab, "least")),
    Scenario::new("urgent_bytes_signal_who_moves", |lab| signalled(lab, "urgent")),
    Scenario::new("refused_moves_keep_signals_in_order", |lab| signalled(lab, "ordered")),
    Scenario::new("signals_double_no_bytes", |lab| pelted(lab, "copies")),
    Scenario::new("signals_leave_sets_alone", |lab| pelted(lab, "sets")),
    Scenario::new("time_limits_outlast_moves", |lab| interrupted(lab, "limits")),
    Scenario::new("signals_end_only_waits", |lab| interrupted(lab, "rain")),
    Scenario::new("who_cannot_read_takes_nothing", |lab| interrupted(lab, "ghosts")),
    Scenario::new("reads_wait_for_what_they_want", |lab| interrupted(lab, "parts")),
    Scenario::new("full_terminals_hold_up_no_node", |lab| interrupted(lab, "floods")),
    Scenario::new("masters_signal_from_afar", |lab| interrupted(lab, "masters")),
    Scenario::new("numbers_of_ipc_count_everywhere", |lab| apart(lab, "numbers")),
    Scenario::new("threads_use_ipc_of_several_nodes", |lab| apart(lab, "threads")),
    Scenario::new("numbers_lead_to_segments_that_have_moved", |lab| apart(lab, "segments")),
    Scenario::new("who_attaches_stays_with_his_semaphores", |lab| apart(lab, "attachers")),
    Scenario::new("makers_of_ipc_take_turns", |lab| apart(lab, "makers")),
    Scenario::new("connections_end_and_urge", |lab| apart(lab, "connections")),
    Scenario::new("relayed_connections_linger", |_| {
        same_here(&Lab::start(3)?, include_str!("apart.py"), "lingers")
    }),
    Scenario::new("clients_wait_for_full_queues", |lab| apart(lab, "backlogs")),
    // Each of these two leaves a thousand sockets with a daemon, which would slow down what follows.
    Scenario::new("any_number_of_ports_is_reached", |_| apart(&Lab::start(3)?, "listeners")),
    Scenario::new("connected_sockets_outlast_other_senders", |_| apart(&Lab::start(3)?, "senders")),
    Scenario::long("any_number_of_fifos_is_opened", |lab| apart(lab, "fifos")),
    Scenario::new("abstract_names_exclude_each_other", |lab| apart(lab, "rivals")),
    Scenario::new("homes_lend_no_rights", |lab| apart(lab, "rights")),
    Scenario::new("names_of_descriptors_mean_their_objects", |lab| apart(lab, "names")),
    Scenario::new("lists_have_all_nodes", |lab| apart(lab, "lists")),
    Scenario::new("jobs_hear_of_a_hang_up_by_the_leaders_end", |lab| apart(lab, "hangs_up")),
    Scenario::new("children_of_the_detached_have_no_terminal", |lab| apart(lab, "detaches")),
    Scenario::new("masters_stop_nobody", |lab| apart(lab, "masters")),
    Scenario::new("orphaned_groups_are_not_suspended", |lab| apart(lab, "suspends")),
    Scenario::new("objects_of_others_are_opened", |lab| apart(lab, "theirs")),
    Scenario::new("links_tell_of_removed_files", |lab| apart(lab, "deleted")),
    Scenario::new("full_queues_refuse_signals", |lab| apart(lab, "queues")),
    Scenario {
        lacks: lacks_huge_pages,
        ..Scenario::new("reserved_huge_pages_move", |lab| {
            same_here(lab, include_str!("huge.py"), "")
        })
    },
    Scenario::new("stages_of_pipelines_get_relays", |lab| odd(lab, "pipelines")),
    Scenario::new("writers_end_unread_when_told", |lab| odd(lab, "unread")),
    Scenario::new("segments_move_by_whole_pages", |lab| odd(lab, "short_segment")),
    Scenario::new("huge_pages_come_whole", |lab| carried(lab, "huge")),
    Scenario::new("what_is_not_mapped_goes_along", |lab| carried(lab, "unmapped")),
    Scenario::new("unreadable_pages_go_along", |lab| carried(lab, "unreadable")),
    Scenario::new("moves_fill_no_vast_holes", |lab| carried(lab, "vast")),
    Scenario::new("seals_against_execution_move", |lab| carried(lab, "sealed")),
    Scenario::new("spent_members_stay_so", |lab| carried(lab, "spent")),
    Scenario::new("socket_pairs_keep_their_filters", |lab| carried(lab, "filtered")),
    Scenario::new("waits_go_on_at_their_homes", |lab| carried(lab, "waits")),
    Scenario::new("polls_hear_of_hang_ups_after_moves", |lab| carried(lab, "polls")),
    Scenario::new("selects_ask_homes_after_moves", |lab| carried_here(lab, "selects")),
    Scenario::new("selects_count_high_numbers", |lab| carried_here(lab, "long_sets")),
    Scenario::new("copies_go_on_after_moves", |lab| carried(lab, "copies")),
    Scenario::new("who_waits_locks_his_own_description", |lab| carried(lab, "flocks")),
    Scenario::new("who_comes_to_his_description_waits_on", |lab| {
        same_here(lab, include_str!("homecoming.py"), "")
    }),
    Scenario::new("who_comes_to_his_terminal_stops_for_input", |lab| {
        same_here(lab, include_str!("barred.py"), "")
    }),
    Scenario::new("who_shares_a_port_keeps_his_options", |lab| retained(lab, "options")),
    Scenario::new("handles_on_removed_files_come_back", |lab| retained(lab, "handles")),
    Scenario::new("who_comes_to_his_socket_sends_on", |lab| retained(lab, "messages")),
    Scenario::new("multicast_reaches_members_at_all_nodes", |lab| networks(lab, "members")),
    Scenario::new("multicast_misses_who_has_left", |lab| networks(lab, "leavers")),
    Scenario::new("multicast_is_filtered_by_source", |lab| networks(lab, "sources")),
    Scenario::new("multicast_and_broadcast_keep_their_details", |lab| networks(lab, "details")),
    Scenario::new("multicast_goes_to_many_groups", |lab| networks(lab, "groups")),
    Scenario::new("users_get_echoes", |lab| networks(lab, "echoes")),
    Scenario::new("given_up_locks_close_no_circle", |lab| carried(lab, "circles")),
    Scenario::new("spread_memory_grows", |lab| carried_here(lab, "grows")),
    Scenario::new("names_lead_to_what_is_mapped", |lab| carried_here(lab, "named")),
    Scenario::new("further_names_lead_to_what_is_mapped", |lab| carried_here(lab, "linked")),
    Scenario::new("memory_in_a_message_is_what_is_mapped", |lab| carried_here(lab, "posted")),
    Scenario::new("shown_paths_give_no_rights", |lab| forged(lab, "paths")),
    Scenario::new("shown_numbers_give_no_rights", |lab| forged(lab, "numbers")),
    Scenario::new("handles_give_no_rights", |lab| forged(lab, "handles")),
    Scenario::new("spread_memory_gives_no_rights", |lab| forged(lab, "memory")),
    Scenario::new("names_and_lists_give_no_rights", |lab| forged(lab, "modes")),
    Scenario::new("open_files_of_processes_give_no_rights", |lab| forged(lab, "texts")),
    Scenario::new("users_look_into_their_equals_alone", |lab| forged(lab, "onlookers")),
    Scenario::new("who_overwrites_the_shim_harms_no_node", |lab| lied(lab, "scribbled")),
    Scenario::new("given_up_execs_stall_no_node", |lab| lied(lab, "tickets")),
    Scenario::new("a_late_mapping_misses_the_next_program", |lab| lied(lab, "mappings")),
    Scenario::new("own_namespaces_give_no_rights_by_a_move", |lab| lied(lab, "capabilities")),
    Scenario::new("who_rings_nonsense_is_killed", |_| {
        let lab = Lab::start(1)?;
        lied(&lab, "nonsense")?;
        let logs = lab.dunix(&["logs"])?.stdout;
        if logs.contains("a process is killed: it asks for 4711") { Ok(()) } else { Err(logs) }
    }),
    Scenario::new("wild_results_end_no_daemon", |lab| lied(lab, "results")),
    Scenario::new("secure_bits_are_not_believed", |lab| lied(lab, "bits")),
    Scenario::new("mounts_of_users_are_not_believed", |lab| lied(lab, "mounts")),
    Scenario::new("refusals_hold_in_the_shim_s_range", |lab| lied(lab, "refusals")),
    Scenario::new("handles_lock_nothing", |lab| forged(lab, "locks")),
    Scenario::new("only_owners_read_unnoticed", |lab| forged(lab, "unnoticed")),
    Scenario::new("users_make_up_no_events_of_devices", |lab| forged(lab, "events")),
    Scenario::new("users_rule_no_networks_of_others", |lab| forged(lab, "networks")),
    Scenario::new("sends_without_a_copy_show_no_daemon", |lab| forged(lab, "uncopied")),
    Scenario::new("requests_of_terminals_probe_no_daemon", |lab| forged(lab, "probes")),
    Scenario::new("signals_go_to_the_first_thread", |_| {
        carried_here(&Lab::start_distant(3, "20ms")?, "first")
    }),
    Scenario::new("last_descriptors_stay_free", |lab| carried_here(lab, "crowded")),
    Scenario::new("threads_have_their_own_files", |lab| carried(lab, "tasks")),
    Scenario::new("long_texts_of_processes_are_whole", |lab| apart(lab, "texts")),
    Scenario::new("signals_need_no_room", |lab| apart(lab, "unqueued")),
    Scenario::new("execs_give_and_take_no_rights", |lab| executed(lab, "rights")),
    Scenario::new("execs_discard_signals_of_timers", |lab| executed(lab, "timers")),
    Scenario::new("execs_reset_the_exit_signal", |lab| executed(lab, "clones")),
    Scenario::new("threads_execute_in_turn", |lab| executed(lab, "rivals")),
    Scenario::new("execs_of_threads_are_placed", |lab| executed(lab, "threaded")),
    Scenario::new("stops_that_wait_keep_execs_here", |lab| executed(lab, "stops")),
    Scenario::new("jails_replace_no_devices", |lab| executed(lab, "jails")),
    Scenario::new("tracers_lend_no_rights", |lab| traced(lab, "lent")),
    Scenario::new("kept_shims_give_tracers_no_rights", |lab| traced(lab, "kept")),
    Scenario::new("tracees_spoil_no_others", |_| traced(&Lab::start(1)?, "spoilt")),
    Scenario::new("tracers_wait_for_groups", |lab| traced(lab, "groups")),
    Scenario::long("crowds_of_tracees_live", |lab| traced(lab, "crowd")),
    Scenario::new("who_begins_to_wait_is_interrupted", |lab| traced(lab, "aimed")),
    Scenario::new("attachments_take_signals", |lab| traced(lab, "signals")),
    Scenario::new("foreign_masters_take_no_terminal", |lab| jobs(lab, "foreign")),
    Scenario::new("former_roots_steal_no_terminal", |lab| jobs(lab, "dropped")),
    Scenario::new("sessions_have_one_terminal", |lab| jobs(lab, "second")),
    Scenario::new("readers_stop_in_the_background", |lab| jobs(lab, "background")),
    Scenario::new("copies_stop_in_the_background", |lab| jobs(lab, "copies")),
    Scenario::new("reused_numbers_stop_the_background", |lab| jobs(lab, "replaced")),
    Scenario::new("no_fork_escapes_its_group_s_signal", |lab| jobs(lab, "forking")),
    Scenario::new("resumed_jobs_do_not_stop_again", |lab| jobs(lab, "resumed")),
    Scenario::new("orphaned_groups_are_refused_the_terminal", |lab| jobs(lab, "orphaned")),
    Scenario::new("old_requests_reach_terminals", |lab| jobs(lab, "termio")),
    Scenario::new("exclusive_terminals_work_from_afar", |lab| jobs(lab, "exclusive")),
    Scenario::new("children_without_zombies_are_none", |lab| children(lab, "unwaited")),
    Scenario::new("waits_refuse_what_is_no_number", |lab| children(lab, "no_number")),
    Scenario::new("who_has_executed_gets_sigchld", |lab| children(lab, "exit_signal")),
    Scenario::new("children_hear_of_their_threads_end", |lab| children(lab, "forking_thread")),
    Scenario::new("makers_wait_for_an_exec_or_end", |lab| children(lab, "held_maker")),
    Scenario::new("makers_are_killed_while_they_wait", |lab| children(lab, "killed_maker")),
    Scenario::new("threads_wait_for_their_own_children", |lab| children(lab, "own_children")),
    Scenario::new("sharers_of_memory_have_their_word_cleared", |lab| children(lab, "cleared_word")),
    Scenario::new("sharers_of_memory_may_name_their_word", |lab| children(lab, "named_word")),
    Scenario::new("children_of_sharers_of_memory_move", |lab| children(lab, "forked_by_a_sharer")),
    Scenario::new("sigchld_tells_what_a_child_has_used", |lab| children(lab, "times_of_a_child")),
    Scenario::new("pidfds_are_not_ready_before_the_end", |lab| children(lab, "pidfd_polled")),
    Scenario::new("who_cannot_move_manages_others", |lab| children(lab, "managed_from_afar")),
    Scenario::new("new_programs_take_limits", |lab| children(lab, "managed_at_once")),
    Scenario::new("passing_programs_take_priorities", |lab| children(lab, "managed_in_passing")),
    Scenario::new("zombies_take_priorities", |lab| children(lab, "managed_too_late")),
    Scenario::new("zombies_tell_what_they_have_used", |lab| children(lab, "times_of_a_zombie")),
    Scenario::new("netlink_sockets_are_bound_to_the_pid", |lab| children(lab, "netlink_address")),
    Scenario::new("no_child_lacks_its_descriptor", |lab| children(lab, "pidfd_without_room")),
    Scenario::new("spawned_programs_have_default_actions", |lab| {
        children(lab, "spawned_has_default_actions")
    }),
    Scenario::new("execs_of_threads_overtake_moves", |lab| children(lab, "overtaking")),
    Scenario::new("half_children_hold_nothing", |lab| children(lab, "never_made")),
    Scenario::new("threads_make_one_session", |lab| children(lab, "sessions_at_once")),
    Scenario::new("execs_leave_no_half_children", |lab| children(lab, "exec_beside_forks")),
    Scenario::new("stacks_grow_for_handlers", |lab| children(lab, "stack_grows_for_a_handler")),
    Scenario::new("blocked_faults_wait", |lab| children(lab, "blocked_fault")),
    Scenario::new("ends_are_told_beside_floods", |lab| inherited(lab, "end_beside_flood")),
    Scenario::new("small_writes_fit_their_pipe", |lab| inherited(lab, "small_writes_fit")),
    Scenario::new("inherited_pipes_keep_numbers", |lab| inherited(lab, "pipes_keep_numbers")),
    Scenario::new("time_limits_are_inherited", |lab| inherited(lab, "time_limit_is_inherited")),
    Scenario::new("pairs_know_their_makers", |lab| inherited(lab, "pair_knows_its_maker")),
    Scenario::new("lists_of_access_count_from_afar", |lab| inherited(lab, "lists_of_access_count")),
    Scenario::new("half_a_write_raises_sigpipe", |lab| inherited(lab, "half_written")),
    Scenario::new("odd_arguments_are_judged_alike", |lab| odd(lab, "arguments")),
    Scenario::new("process_1_has_a_thread", |lab| odd(lab, "first_process")),
    Scenario::new("process_1_has_the_root", |lab| odd(lab, "first_root")),
    Scenario::new("users_learn_no_addresses_of_others", |lab| odd(lab, "addresses")),
    Scenario::new("half_letters_move", |lab| odd(lab, "names")),
    Scenario::new("personalities_of_threads_move", |lab| odd(lab, "personalities")),
    Scenario::new("listings_go_on_without_old_names", |lab| odd(lab, "relisted")),
    Scenario::new("odd_directories_are_used", |lab| odd(lab, "directories")),
    Scenario::new("absolute_names_need_no_directory", |lab| odd(lab, "homeless")),
    Scenario::new("removed_directories_have_no_names", |lab| odd(lab, "removed")),
    Scenario::new("removed_directories_are_entered", |lab| odd(lab, "entered")),
    Scenario::new("directories_removed_elsewhere_have_no_path", |lab| odd(lab, "uprooted")),
    Scenario::new("removed_working_directories_move", |lab| odd(lab, "stranded")),
    Scenario::new("peaks_of_memory_move", |lab| odd(lab, "peaks")),
    Scenario::new("counts_of_faults_move", |lab| odd(lab, "counts")),
    Scenario::new("renamed_programs_move_along", |lab| odd(lab, "program")),
    Scenario::new("removed_programs_move_along", |lab| odd(lab, "removed_program")),
    Scenario::new("programs_in_memory_move_along", |lab| odd(lab, "memory_program")),
    Scenario::new("memory_passes_for_no_other_program", |lab| odd(lab, "forged_program")),
    Scenario::new("programs_are_copied_once", |lab| odd(lab, "returning_program")),
    Scenario::new("timers_keep_their_overruns", |lab| odd(lab, "overruns")),
    Scenario::new("timers_outlast_those_of_a_vfork", |lab| {
        same(lab, include_str!("vforked.py"), "timers")
    }),
    Scenario::new("leases_outlast_those_of_a_vfork", |lab| {
        same(lab, include_str!("vforked.py"), "leases")
    }),
    Scenario::new("all_threads_use_what_one_is_given", |lab| odd(lab, "given_to_thread")),
    Scenario::new("a_filter_holds_for_who_is_given_a_descriptor", |lab| {
        odd(lab, "given_to_sandbox")
    }),
    Scenario::new("connections_keep_names_in_messages", |lab| odd(lab, "names_in_messages")),
    Scenario::new("folders_of_other_processes_move", |lab| odd(lab, "watching")),
    Scenario::new("watches_take_names_of_descriptors", |lab| odd(lab, "indirect")),
    Scenario::new("watches_signal_from_afar", |lab| odd(lab, "noticed")),
    Scenario::new("memory_files_for_writing_move", |lab| odd(lab, "memory_files")),
    Scenario::new("vast_reservations_spare_the_shim", |lab| odd(lab, "vast")),
    Scenario::new("who_cannot_park_is_not_told", |lab| odd(lab, "exhausted")),
    Scenario::new("thousands_of_duplicates_move", |lab| odd(lab, "duplicated")),
    Scenario::new("deep_mappings_part_no_sharers", |lab| odd(lab, "deep_mapping")),
    Scenario::new("empty_core_filters_move", |lab| odd(lab, "no_core")),
    Scenario::new("locked_memory_grows_while_pages_come", |lab| odd(lab, "remapped")),
    Scenario::new("memory_of_threads_grows_while_pages_come", |lab| odd(lab, "regrown")),
    Scenario::new("own_memory_is_read_while_pages_come", |lab| odd(lab, "own_memory")),
    Scenario::new("memory_is_opened_in_its_folder_while_pages_come", |lab| {
        odd(lab, "memory_in_folder")
    }),
    Scenario::new("open_memory_is_read_after_a_move", |lab| odd(lab, "open_memory")),
    Scenario::new("other_memory_is_read_while_pages_come", |lab| odd(lab, "other_memory")),
    Scenario::new("tracers_peek_while_pages_come", |lab| odd(lab, "peeked")),
    Scenario::new("ends_of_threads_show_while_pages_come", |lab| odd(lab, "cleared")),
    Scenario::new("memory_collapses_while_pages_come", |lab| odd(lab, "collapsed")),
    Scenario::new("pages_come_while_threads_discard_others", |lab| odd(lab, "discarding")),
    Scenario::new("guards_discard_what_is_to_come", |lab| odd(lab, "guarded")),
    Scenario::new("own_files_of_proc_stay_locked", |lab| odd(lab, "locked_proc")),
    Scenario::new("locks_of_descriptions_move_with_memory", |lab| odd(lab, "locked_memory")),
    Scenario::new("hasty_timers_go_on", |lab| odd(lab, "hasty")),
    Scenario::new("guards_cut_no_mapping_short", |lab| odd(lab, "guarded_file")),
    Scenario::new("replaced_files_are_always_there", |lab| contested(lab, "replaced")),
    Scenario::new("removed_files_are_made_again", |lab| contested(lab, "made")),
    Scenario::new("what_is_changed_later_is_not_older", |lab| contested(lab, "later")),
    Scenario::new("uncut_pages_are_recalled", |lab| contested(lab, "uncut")),
    Scenario::new("locks_hold_in_jails", |lab| contested(lab, "jailed")),
    Scenario::new("former_mappers_read", |lab| contested(lab, "crossed")),
    Scenario::new("mappers_find_who_moves", |_| {
        same_with(
            &Lab::start_storm(3, "20ms", 1)?,
            &script(include_str!("contested.py"), "joined")?,
            &["--spread"],
        )
    }),
    Scenario::new("locks_are_fair", |lab| fair(lab, "queued")),
    Scenario::new("locks_from_afar_are_fair", |lab| fair(lab, "queued_afar")),
    Scenario::new("a_waiter_who_stays_keeps_his_place", |lab| contested(lab, "parked")),
    Scenario::new("the_last_reader_keeps_his_lock", |lab| contested(lab, "converted")),
    Scenario::new("failed_waits_close_no_circle", |lab| contested(lab, "withdrawn")),
    Scenario::new("abstract_names_have_lines", |lab| contested(lab, "lines")),
    Scenario::new("clients_steal_no_abstract_names", |lab| contested(lab, "stolen")),
    Scenario::new("longest_path_of_a_client_ends_no_daemon", |lab| contested(lab, "longest")),
    Scenario::new("jails_have_their_own_memory_files", |lab| jailed(lab, "memory")),
    Scenario::new("proc_needs_no_dev", |lab| jailed(lab, "devices")),
    Scenario::new("descriptors_are_executed_in_jails", |lab| jailed(lab, "descriptor")),
    Scenario::new("jails_outlast_their_libraries", |lab| jailed(lab, "upgraded")),
    Scenario::new("directories_outside_of_jails_move", |lab| jailed(lab, "outside")),
    Scenario::new("jails_of_one_node_stay", |lab| jailed(lab, "unshared")),
    Scenario::new("paths_at_homes_begin_where_the_caller_is", |lab| jailed(lab, "supplanted")),
    Scenario::new("paths_at_homes_do_not_lead_to_the_daemon", |lab| jailed(lab, "linked")),
    Scenario::new("paths_at_homes_are_open_to_root", |lab| jailed(lab, "overriding")),
    Scenario::new("private_folders_are_passed", |lab| jailed(lab, "private")),
    Scenario::new("jailed_files_move", |lab| jailed(lab, "files")),
    Scenario::new("jailed_clients_stay_in_their_sets", |lab| jailed(lab, "watched")),
    Scenario::new("jails_have_no_terminal", |lab| jailed(lab, "terminal")),
    Scenario::new("inherited_folders_are_locked", |lab| inherited(lab, "folder_lock")),
    Scenario::new("shared_folders_are_locked_after_a_move", |lab| {
        inherited(lab, "late_folder_lock")
    }),
    Scenario::new("own_files_of_proc_follow_a_parent", |lab| inherited(lab, "own_files")),
    Scenario::new("own_texts_are_found_by_other_ways", |lab| inherited(lab, "own_ways")),
    Scenario::new("own_texts_are_new_when_rewound", |lab| inherited(lab, "rewound")),
    Scenario::new("folders_of_processes_stay_theirs", |lab| inherited(lab, "own_folder")),
    Scenario::new("failed_starts_write_nothing", |lab| inherited(lab, "stray_bytes")),
    Scenario::new("removed_files_keep_their_size", |lab| contested(lab, "removed")),
    Scenario::new("filled_folders_are_not_removed", |lab| contested(lab, "pruned")),
    Scenario::new("moved_folders_are_used", |lab| contested(lab, "carried")),
    Scenario::new("broken_pipes_take_nothing", |_| {
        inherited(&Lab::start_distant(3, "5ms")?, "broken_pipe")
    }),
    Scenario::new("copies_take_what_was_appended", |lab| contested(lab, "grown")),
    Scenario::new("mappings_show_what_was_appended", |lab| contested(lab, "outgrown")),
    Scenario::new("watchers_that_are_outrun_miss_no_name", |lab| {
        same_here(lab, include_str!("outrun.py"), "")
    }),
    Scenario::long("watchers_that_are_flooded_miss_no_file", |lab| {
        same_here(lab, include_str!("flooded.py"), "")
    }),
    Scenario::new("reports_to_watchers_spare_what_has_got_the_name", |lab| {
        same_here(lab, include_str!("remade.py"), "")
    }),
    Scenario::new("sockets_left_behind_answer_alike", |lab| odd(lab, "sockets")),
    Scenario::new("connections_leave_detours", |lab| {
        same_here(lab, include_str!("../programs/detours.py"), "")
    }),
    Scenario::new("relays_left_behind_are_reset", |lab| {
        same_here(lab, include_str!("../programs/reset_behind.py"), "")
    }),
    Scenario::new("relayed_bytes_are_no_errors", |lab| odd(lab, "errors")),
    Scenario::new("streams_left_behind_do_not_seek", |lab| odd(lab, "unseekable")),
    Scenario::long("last_changes_of_who_lets_go_move_along", |lab| {
        parting(lab, "near pair shutdown counter flags")
    }),
    Scenario::long("any_last_change_moves_along", |lab| {
        let kinds = "pair shutdown pipe counter flags timer offset lock contents";
        parting(lab, &format!("near {kinds} member mapping"))?;
        parting(lab, &format!("afar {kinds}"))
    }),
    Scenario::new("counters_left_behind_refuse_at_once", |lab| odd(lab, "misused")),
    Scenario::new("pipes_left_behind_are_teed", |lab| odd(lab, "teed")),
    Scenario::new("wide_pipes_are_emptied_at_once", |lab| odd(lab, "emptied")),
    Scenario::new("copies_from_afar_wait_as_they_do_here", |lab| {
        same_here(lab, include_str!("copiers.py"), "")
    }),
    Scenario::new("wide_pipes_go_along_full", |lab| odd(lab, "laden")),
    Scenario::new("clients_keep_their_time_limits", |lab| odd(lab, "impatient")),
    Scenario::new("shutdowns_wake_who_waits_to_write", |lab| odd(lab, "shut")),
    Scenario::new("hang_ups_fail_reads_that_wait", |lab| odd(lab, "hung_up")),
    Scenario::new("resets_outlast_a_part", |lab| odd(lab, "reset")),
    Scenario::new("ports_are_shared", |lab| same(lab, include_str!("ports.py"), "shared")),
    Scenario::new("chosen_ports_do_not_clash", |lab| same(lab, include_str!("ports.py"), "chosen")),
    Scenario::new("ports_and_names_are_not_taken", |lab| {
        same(lab, include_str!("ports.py"), "taken")
    }),
    Scenario::new("what_is_closed_is_so_at_once", |lab| {
        same_here(lab, include_str!("closed.py"), "")
    }),
    Scenario::new("writes_meet_no_placeholder_in_dup2_or_close", |lab| {
        same(lab, include_str!("replaced.py"), "")
    }),
    Scenario::long("leases_run_out", |lab| leases(lab, "late")),
];

const MODULE: &str = include_str!("nodes.py");

pub(super) fn same(lab: &Lab, program: &str, case: &str) -> Verdict {
    same_everywhere(lab, &script(program, case)?)
}

/// The same for a program whose children stay with it unless it moves them.
pub(super) fn same_here(lab: &Lab, program: &str, case: &str) -> Verdict {
    same_with(lab, &script(program, case)?, &["--local"])
}

fn unnamed(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("unnamed.py"), case)
}

fn parting(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("parting.py"), case)
}

fn jammed(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("jammed.py"), case)
}

fn retained(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("retained.py"), case)
}

fn networks(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("networks.py"), case)
}

fn idioms(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("idioms.py"), case)
}

pub(super) fn script(program: &str, case: &str) -> Result<String, String> {
    let rounds = format!("def amount(few, many): return {}", amount("few", "many"));
    let files =
        format!("cat > nodes.py <<'END'\n{MODULE}{rounds}\nEND\ncat > p.py <<'END'\n{program}END");
    let dunix = dunix_conformance::binary()?;
    Ok(format!("{files}\nDUNIX={dunix:?} python3 p.py {case}"))
}

/// pipe(7), unix(7): a child reads much of what its parent had, too, at the exec.
fn belated(lab: &Lab, case: &str) -> Verdict {
    same_with(lab, &script(include_str!("belated.py"), case)?, &["--spread"])
}

/// fork(2): a child has its parent's memory of that instant, and nothing of the sibling by whose pattern it goes.
fn brood(lab: &Lab, case: &str) -> Verdict {
    let program = include_str!("../../../../guest/programs/brood.c");
    let dunix = dunix_conformance::binary()?;
    let script =
        format!("cat > b.c <<'END'\n{program}END\ncc -O1 -o b b.c && DUNIX={dunix:?} ./b {case}");
    same_with(lab, &script, &["--spread"])
}

/// Not on the host, whose fuse(4) may be closed to users.
fn withheld(lab: &Lab, case: &str) -> Verdict {
    let program = concat!(include_str!("one_file.py"), include_str!("withheld.py"));
    let found = lab.script("--local", &script(program, case)?)?;
    if found.stdout == "0\n" { Ok(()) } else { Err(found.to_string()) }
}

/// fcntl(2), `F_SETOWN`.
fn heralds(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("heralds.py"), case)
}

/// credentials(7): what goes by the rights of who has made it.
fn remembered(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("remembered.py"), case)
}

/// set_mempolicy(2), mbind(2): those of each thread and of each range, with their flags.
fn memory_policies_move(lab: &Lab) -> Verdict {
    same(lab, include_str!("policies.py"), "")
}

/// Numbers far above 1024: of files, of connections in an epoll set, of what stays at its home; over vfork(2) and execve(2).
fn thousands_move(lab: &Lab, times: &str) -> Verdict {
    same(lab, include_str!("thousands.py"), times)
}

/// credentials(7), unshare(2): what the kernel keeps for each thread.
fn threads(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("threads.py"), case)
}

/// prctl(2), setitimer(2), mlockall(2), madvise(2), pkeys(7): what `/proc/PID/status` and `maps` do not show.
fn settings(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("settings.py"), case)
}

/// io_setup(2), io_submit(2), io_getevents(2).
fn aio(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("aio.py"), case)
}

/// Short programs, with a move before each of their lines in turn.
fn steps(lab: &Lab, group: &str) -> Verdict {
    same_here(lab, include_str!("steps.py"), group)
}

/// pipe(7), unix(7), tcp(7), pty(7): who reads gets all, and who writes is cut off, however and wherever his peer leaves.
fn ends(lab: &Lab, way: &str) -> Verdict {
    let kinds = "tcp unix pair from-pipe to-pipe from-fifo to-fifo master slave";
    kinds
        .split(' ')
        .try_for_each(|kind| same_here(lab, include_str!("ends.py"), &format!("{way} {kind}")))
}

/// What of sockets is easily overlooked.
fn sockets(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("sockets.py"), case)
}

/// The same of files, terminals and processes.
fn overlooked(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("overlooked.py"), case)
}

/// The same of a race that is run many times, by processes that place themselves.
fn often(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("overlooked.py"), case)
}

/// signal(7), wait(2): it does nothing, and nobody hears anything, until it is continued.
fn who_is_stopped_moves_so(lab: &Lab) -> Verdict {
    // Its child writes all the time: placed freely, it is moved by the fabric, too, and may be where it is to go already.
    same_here(lab, include_str!("stopped.py"), "")
}

/// signal(7), socket(7): a call ends by a signal or its time limit, whether its object stays behind or its process comes to it.
fn interrupted(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("interrupted.py"), case)
}

/// signal(7), execve(2): what outlasts an exec or a move.
fn signalled(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("signalled.py"), case)
}

/// signal(7): calls get to their ends between 10,000 signals a second.
fn pelted(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("pelted.py"), case)
}

/// svipc(7), tcp(7): between processes that know of each other's objects only what they are told.
fn apart(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("apart.py"), case)
}

fn carried(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("carried.py"), case)
}

/// The same of processes that place themselves.
fn carried_here(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("carried.py"), case)
}

fn executed(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("executed.py"), case)
}

fn traced(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("traced.py"), case)
}

fn lied(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("lied.py"), case)
}

fn jobs(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("jobs.py"), case)
}

fn children(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("children.py"), case)
}

fn inherited(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("inherited.py"), case)
}

fn odd(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("odd.py"), case)
}

fn contested(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("contested.py"), case)
}

/// Not compared with the host: Linux promises no order.
fn fair(lab: &Lab, case: &str) -> Verdict {
    let found = lab.script("--local", &script(include_str!("contested.py"), case)?)?;
    if found.stdout == "True\nTrue\n" { Ok(()) } else { Err(found.to_string()) }
}

fn jailed(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("jailed.py"), case)
}

fn forged(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("forged.py"), case)
}

/// fcntl(2), "Leases".
fn leases(lab: &Lab, case: &str) -> Verdict {
    same(lab, include_str!("leases.py"), case)
}

/// open(2), truncate(2): `ETXTBSY`, wherever the program runs, and only while it does.
fn running_programs_are_not_changed(lab: &Lab) -> Verdict {
    same(lab, include_str!("running.py"), "")
}

fn lacks_huge_pages() -> Option<&'static str> {
    let count = |name: &str| -> u64 {
        let text =
            std::fs::read_to_string(format!("/sys/kernel/mm/hugepages/hugepages-2048kB/{name}"));
        text.unwrap_or_default().trim().parse().unwrap_or(0)
    };
    (count("free_hugepages") + count("nr_overcommit_hugepages") < 32)
        .then_some("the machine gives no huge pages: sysctl vm.nr_overcommit_hugepages=32")
}
