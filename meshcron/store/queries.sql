-- Every statement that reads, by name. A `from_` is completed by tables.py, which adds columns, order and page.

-- name: previous_crc
-- The chain CRC of the entry before a row about to be written: a row of the log, or what was cut off last.
SELECT crc FROM log WHERE idx = :index UNION ALL SELECT crc FROM log_base WHERE idx = :index;

-- name: log
-- The log in order.
SELECT idx, term, crc, body FROM log ORDER BY idx;

-- name: log_base
-- The entry that was cut off last.
SELECT idx, term, crc FROM log_base;

-- name: applied_index
-- The last entry that the catalog shows: the first of three numbers.
SELECT (SELECT CAST(value AS INTEGER) FROM meta WHERE key = 'applied');

-- name: audit
-- Records of who changed what, newest first.
SELECT value FROM meta WHERE key > :first AND key < :before ORDER BY key DESC LIMIT :limit;

-- name: open_executions
-- What a leader must still bring to an end, oldest first.
SELECT :columns FROM executions INDEXED BY executions_open WHERE status IN ('armed', 'running')
ORDER BY idx, rowid;

-- name: executions_newest_first
-- A page of one job's executions.
SELECT :columns FROM executions INDEXED BY executions_by_job WHERE uid = :uid
AND (:status = '' OR status = :status)
AND NOT (scheduled_wall_us > :due_wall_us AND trigger = 'schedule' AND (status = 'armed' OR status = 'skipped'))
ORDER BY idx DESC, rowid DESC LIMIT :limit OFFSET :offset;

-- name: executions_oldest_first
-- A page of one job's executions.
SELECT :columns FROM executions INDEXED BY executions_by_job WHERE uid = :uid
AND (:status = '' OR status = :status)
AND NOT (scheduled_wall_us > :due_wall_us AND trigger = 'schedule' AND (status = 'armed' OR status = 'skipped'))
ORDER BY idx, rowid LIMIT :limit OFFSET :offset;

-- name: skipped_executions
-- Why a job's newest run started nowhere, and the time of its tick; no row where it started on some agent.
SELECT reason, max(scheduled_wall_us, until_wall_us) FROM executions AS newest
WHERE newest.rowid = (
    SELECT rowid FROM executions INDEXED BY executions_by_job WHERE uid = :uid ORDER BY idx DESC, rowid DESC LIMIT 1
)
AND status = 'skipped' AND attempt = 1 AND NOT EXISTS (
    SELECT 1 FROM executions AS same_run INDEXED BY executions_by_run
    WHERE same_run.run_id = newest.run_id AND same_run.uid = newest.uid AND same_run.attempt = 1
    AND same_run.status <> 'skipped'
);

-- name: execution_count
-- How many executions of a job are kept, open ones included.
SELECT count(*) FROM executions INDEXED BY executions_by_job WHERE uid = :uid;

-- name: pruned_successes
-- How many successes a job has counted whose records are gone.
SELECT max(success_count)
- (SELECT count(*) FROM executions INDEXED BY executions_by_job WHERE uid = :uid AND status = 'success')
FROM job_states WHERE uid = :uid;

-- name: listed_count
-- The length of the list that the two queries for a page of one job's executions read.
SELECT count(*) FROM executions INDEXED BY executions_by_job WHERE uid = :uid
AND (:status = '' OR status = :status)
AND NOT (scheduled_wall_us > :due_wall_us AND trigger = 'schedule' AND (status = 'armed' OR status = 'skipped'));

-- name: count_due
-- How many executions of all jobs were due in some time. The index alone answers.
SELECT count(*) FROM executions INDEXED BY executions_by_time
WHERE scheduled_wall_us >= :since_wall_us AND scheduled_wall_us < :until_wall_us;

-- name: failed_executions
-- Of which job, and when they ended: executions with one of the outcomes that are not success, by when they were due.
SELECT uid, finished_wall_us FROM executions INDEXED BY executions_amiss
WHERE status NOT IN ('armed', 'running', 'success')
AND status = :status AND scheduled_wall_us >= :since_wall_us AND scheduled_wall_us < :until_wall_us
ORDER BY scheduled_wall_us, rowid LIMIT :limit OFFSET :offset;

-- name: newest_index
-- The index of a job's newest execution.
SELECT max(idx) FROM executions INDEXED BY executions_by_job WHERE uid = :uid;

-- name: execution_by_public_id
-- One execution by the parts of the id people see; `none` stands for no agent.
SELECT :columns FROM executions INDEXED BY executions_by_job WHERE uid = :uid AND idx = :index
AND scheduled_wall_us >= :second * 1000000 AND scheduled_wall_us < (:second + 1) * 1000000
AND (agent = :agent OR (agent = '' AND :agent = 'none')) ORDER BY rowid;

-- name: execution_by_id
-- One execution by the cluster's own id.
SELECT :columns FROM executions WHERE id = :id;

-- name: run_executions
-- Every execution of a run, oldest first.
SELECT :columns FROM executions INDEXED BY executions_by_run WHERE run_id = :run_id ORDER BY idx, id;

-- name: from_history
-- Executions of all jobs.
FROM executions INDEXED BY executions_by_time
WHERE scheduled_wall_us BETWEEN :since_wall_us AND :until_wall_us
AND (:status = '' OR status = :status) AND (:agent = '' OR agent = :agent);

-- name: from_history_of_job
-- Executions of one job: as many as its history keeps.
FROM executions INDEXED BY executions_by_job
WHERE uid = :uid AND scheduled_wall_us BETWEEN :since_wall_us AND :until_wall_us
AND (:status = '' OR status = :status) AND (:agent = '' OR agent = :agent);

-- name: from_history_of_agent
-- Executions on one agent.
FROM executions INDEXED BY executions_by_agent
WHERE agent = :agent AND scheduled_wall_us BETWEEN :since_wall_us AND :until_wall_us
AND (:status = '' OR status = :status);

-- name: from_history_amiss
-- Executions that ended in one of the ways that are not success.
FROM executions INDEXED BY executions_amiss
WHERE status NOT IN ('armed', 'running', 'success')
AND status = :status AND scheduled_wall_us BETWEEN :since_wall_us AND :until_wall_us
AND (:agent = '' OR agent = :agent);

-- name: from_history_open
-- Executions not ended yet: few, so that they are put in order each time.
FROM executions INDEXED BY executions_open
WHERE status IN ('armed', 'running')
AND status = :status AND scheduled_wall_us BETWEEN :since_wall_us AND :until_wall_us
AND (:agent = '' OR agent = :agent);
