//! The parameters of PostgreSQL's server processes, files and log. No session can change them, and
//! they have no true value here.

const ABSENT: &str = "\
    archive_cleanup_command archive_command archive_library archive_mode archive_timeout \
    authentication_timeout autovacuum autovacuum_analyze_scale_factor autovacuum_analyze_threshold \
    autovacuum_freeze_max_age autovacuum_multixact_freeze_max_age \
    autovacuum_naptime autovacuum_vacuum_cost_delay autovacuum_vacuum_cost_limit \
    autovacuum_vacuum_insert_scale_factor autovacuum_vacuum_insert_threshold \
    autovacuum_vacuum_scale_factor autovacuum_vacuum_threshold autovacuum_work_mem bgwriter_delay \
    bgwriter_flush_after bgwriter_lru_maxpages bgwriter_lru_multiplier bonjour bonjour_name \
    checkpoint_completion_target checkpoint_flush_after checkpoint_timeout checkpoint_warning \
    cluster_name config_file data_checksums data_directory data_sync_retry \
    db_user_namespace debug_assertions dynamic_shared_memory_type event_source external_pid_file \
    full_page_writes hba_file hot_standby hot_standby_feedback huge_page_size huge_pages \
    ident_file ignore_invalid_pages ignore_system_indexes jit_debugging_support \
    jit_profiling_support jit_provider krb_caseins_users krb_server_keyfile listen_addresses \
    log_autovacuum_min_duration log_checkpoints log_connections log_destination log_directory \
    log_disconnections log_file_mode log_filename log_hostname log_line_prefix \
    log_recovery_conflict_waits log_rotation_age log_rotation_size log_startup_progress_interval \
    log_timezone log_truncate_on_rotation logging_collector max_files_per_process \
    max_locks_per_transaction max_pred_locks_per_page \
    max_pred_locks_per_relation max_pred_locks_per_transaction max_slot_wal_keep_size \
    max_standby_archive_delay max_standby_streaming_delay max_sync_workers_per_subscription \
    max_wal_size min_dynamic_shared_memory min_wal_size \
    old_snapshot_threshold port post_auth_delay pre_auth_delay primary_conninfo primary_slot_name \
    promote_trigger_file recovery_end_command recovery_init_sync_method recovery_min_apply_delay \
    recovery_prefetch recovery_target recovery_target_action recovery_target_inclusive \
    recovery_target_lsn recovery_target_name recovery_target_time recovery_target_timeline \
    recovery_target_xid remove_temp_files_after_crash restart_after_crash restore_command \
    segment_size shared_buffers shared_memory_size shared_memory_size_in_huge_pages \
    shared_memory_type ssl ssl_ca_file ssl_cert_file ssl_ciphers ssl_crl_dir ssl_crl_file \
    ssl_dh_params_file ssl_ecdh_curve ssl_key_file ssl_library ssl_max_protocol_version \
    ssl_min_protocol_version ssl_passphrase_command ssl_passphrase_command_supports_reload \
    ssl_prefer_server_ciphers synchronous_standby_names \
    syslog_facility syslog_ident syslog_sequence_numbers syslog_split_messages \
    trace_recovery_messages unix_socket_directories unix_socket_group \
    unix_socket_permissions vacuum_defer_cleanup_age wal_block_size wal_buffers \
    wal_decode_buffer_size wal_keep_size wal_log_hints wal_receiver_create_temp_slot \
    wal_receiver_status_interval wal_receiver_timeout wal_retrieve_retry_interval wal_segment_size \
    wal_sync_method wal_writer_delay wal_writer_flush_after";

pub(super) fn is_absent(name: &str) -> bool {
    !name.contains('.') && ABSENT.split(' ').any(|known| known == name)
}
