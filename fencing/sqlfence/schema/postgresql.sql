-- Installations that each run in a transaction wait for each other. The key is an arbitrary constant.
DO $$ BEGIN PERFORM pg_advisory_xact_lock(7310575183467340652); END $$;

-- One row for each lock: the highest token that was admitted, and the transaction that passed last.
CREATE TABLE IF NOT EXISTS fencelock_fence (
    guard text COLLATE "C" PRIMARY KEY,
    token bigint NOT NULL CHECK (token > 0),
    xact xid8 NOT NULL
);

-- A lock that has no row refuses tokens below the floor.
CREATE TABLE IF NOT EXISTS fencelock_floor (
    id int PRIMARY KEY CHECK (id = 1),
    token bigint NOT NULL CHECK (token > 0)
);

INSERT INTO fencelock_floor VALUES (1, 1) ON CONFLICT DO NOTHING;

-- fencelock_advance raises the fence or refuses the token, and keeps other holders out until the transaction ends.
CREATE OR REPLACE FUNCTION fencelock_advance(lock_name text, lock_token bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    evict_after CONSTANT interval := '1 second'; -- how long an older holder may keep a newer one waiting
    cure CONSTANT text := 'Take the lock again. If new holders are refused too, either fencelock''s data was recreated, '
        'so its tokens restarted (use --token-floor now, which works on its first start only), '
        'or that number was never issued (see "fencelock sql --help").';
    own_timeout CONSTANT text := current_setting('lock_timeout');
    lock_limit CONSTANT interval := nullif(own_timeout, '0');
    statement_limit CONSTANT interval := nullif(current_setting('statement_timeout'), '0');
    deadline timestamptz := clock_timestamp() + lock_limit;
    wait interval := least(evict_after, lock_limit, statement_limit / 4);
    tag CONSTANT bigint := hashtextextended(lock_name, 'fencelock_fence'::regclass::oid::bigint);
    is_new boolean;
    lowest bigint;
BEGIN
    IF (lock_token > 0 AND octet_length(lock_name) <= 255
        AND lock_name COLLATE "C" !~ '[#[:cntrl:]]|(^|/)(|@|[.]|[.][.])(/|$)') IS NOT TRUE THEN
        RAISE SQLSTATE 'FL004' USING MESSAGE = concat('fencelock FL004: want the name of a lock and a token above 0, got ',
            quote_nullable(left(lock_name, 60)), ' and ', quote_nullable(lock_token));
    END IF;

    -- Other sessions cannot see an uncommitted token, but they can see advisory locks. These two exclude nobody:
    -- each has one half of the tag and one half of the token as its key.
    PERFORM pg_try_advisory_xact_lock_shared(tag::bit(32)::int, lock_token::bit(32)::int),
        pg_try_advisory_xact_lock_shared((tag >> 32)::int, (lock_token >> 32)::int);

    LOOP
        BEGIN
            PERFORM set_config('lock_timeout', ceil(extract(epoch FROM wait) * 1000)::text, true);
            -- An equal token updates the row too: above READ COMMITTED, that fails whoever has an older snapshot.
            INSERT INTO fencelock_fence AS fence VALUES (lock_name, lock_token, pg_current_xact_id())
            ON CONFLICT (guard) DO UPDATE SET token = excluded.token, xact = excluded.xact WHERE fence.token <= excluded.token
            RETURNING fence.xmax = 0 INTO is_new;
            EXIT;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            IF fencelock_evict(tag, lock_token) THEN
                deadline := clock_timestamp() + evict_after + lock_limit; -- the session needs time to end
            ELSIF SQLSTATE = '40P01' OR clock_timestamp() >= deadline THEN
                RAISE;
            END IF;
            -- The server looks for deadlocks only during a wait that outlasts deadlock_timeout.
            wait := least(evict_after + current_setting('deadlock_timeout')::interval, lock_limit, statement_limit / 2);
        END;
    END LOOP;
    PERFORM set_config('lock_timeout', own_timeout, true);

    IF is_new IS NULL THEN
        RAISE SQLSTATE 'FL001' USING MESSAGE = concat('fencelock FL001: token ', lock_token, ' is stale: the fence is at ',
            (SELECT token FROM fencelock_fence WHERE guard = lock_name), ' for lock ', quote_literal(lock_name), '. ', cure);
    ELSIF is_new THEN
        -- The floor is read after the insert: if the row was pruned, the floor was raised by then.
        IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
            -- This locks nothing, and fails with 40001 if the floor has changed since the snapshot.
            INSERT INTO fencelock_floor VALUES (1, 1) ON CONFLICT DO NOTHING;
        END IF;
        SELECT token INTO lowest FROM fencelock_floor;
        IF lock_token < lowest THEN
            RAISE SQLSTATE 'FL002' USING MESSAGE = concat('fencelock FL002: token ', lock_token, ' is stale: the floor is at ',
                lowest, ' and lock ', quote_literal(lock_name), ' has no fence. ', cure);
        END IF;
    END IF;
END $$;

-- fencelock_evict ends the sessions that have announced a lower token, and reports whether there were any.
CREATE OR REPLACE FUNCTION fencelock_evict(tag bigint, lock_token bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    holder int;
BEGIN
    FOR holder IN
        WITH announced AS MATERIALIZED (
            SELECT pid, classid, objid FROM pg_locks
            WHERE locktype = 'advisory' AND objsubid = 2 AND pid <> pg_backend_pid()
                AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
        )
        SELECT pid FROM announced low JOIN announced high USING (pid)
        WHERE low.classid = tag::bit(32)::int::oid AND high.classid = (tag >> 32)::int::oid
        GROUP BY pid HAVING max(high.objid::bigint << 32 | low.objid::bigint) < lock_token
    LOOP
        PERFORM pg_terminate_backend(holder);
    END LOOP;
    RETURN FOUND;
EXCEPTION WHEN insufficient_privilege THEN
    RAISE SQLSTATE 'FL005' USING MESSAGE = concat('fencelock FL005: an older holder blocks the fence in session ', holder,
        ', which ', current_user, ' may not end. Let all holders use one role that is no superuser, or grant pg_signal_backend.');
END $$;

-- fencelock_advance_all passes several fences in the order of their names, so that two calls cannot deadlock.
CREATE OR REPLACE FUNCTION fencelock_advance_all(lock_names text[], lock_tokens bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    held record;
BEGIN
    FOR held IN SELECT * FROM unnest(lock_names, lock_tokens) AS given (name, token) ORDER BY name COLLATE "C" LOOP
        PERFORM fencelock_advance(held.name, held.token);
    END LOOP;
    IF NOT FOUND THEN
        RAISE SQLSTATE 'FL004' USING MESSAGE = 'fencelock FL004: want at least one lock';
    END IF;
END $$;

-- fencelock_passed returns the token with which this transaction has passed the fence, or NULL.
-- Transaction IDs can repeat in a database that was restored from a dump, but then the row is older than the transaction.
-- Under SERIALIZABLE, a sequential scan would conflict with the holders of all other locks.
CREATE OR REPLACE FUNCTION fencelock_passed(lock_name text) RETURNS bigint LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT token FROM fencelock_fence WHERE guard = lock_name AND xact = pg_current_xact_id() AND age(xmin) <= 0);
END $$;

-- fencelock_check fails unless this transaction has passed the fence with this token.
CREATE OR REPLACE FUNCTION fencelock_check(lock_name text, lock_token bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF (fencelock_passed(lock_name) = lock_token) IS NOT TRUE THEN
        RAISE SQLSTATE 'FL003' USING MESSAGE = concat('fencelock FL003: this transaction has not passed the fence of ',
            quote_nullable(lock_name), '. Call fencelock_advance inside a transaction, and do not end that before the work is done.');
    END IF;
END $$;

-- fencelock_refuse is what the triggers of a protected table run.
CREATE OR REPLACE FUNCTION fencelock_refuse() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE SQLSTATE 'FENCE' USING MESSAGE = concat('fencelock: ', TG_OP, ' of ', TG_TABLE_NAME, ' is refused: ', TG_ARGV[0]);
END $$;

-- fencelock_prune raises the floor, then deletes the rows below it that are not in use, and returns their number.
CREATE OR REPLACE FUNCTION fencelock_prune(oldest_live_token bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    deleted bigint;
BEGIN
    INSERT INTO fencelock_floor AS floor VALUES (1, oldest_live_token)
    ON CONFLICT (id) DO UPDATE SET token = excluded.token WHERE floor.token < excluded.token;
    DELETE FROM fencelock_fence
    WHERE guard IN (SELECT guard FROM fencelock_fence WHERE token < oldest_live_token FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS deleted = ROW_COUNT;
    RETURN deleted;
END $$;

-- The functions use the tables of this schema, whatever the caller's search path is.
DO $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY ARRAY['advance', 'advance_all', 'passed', 'check', 'prune'] LOOP
        EXECUTE concat('ALTER FUNCTION ', quote_ident(current_schema()), '.fencelock_', name,
            ' SET search_path = ', quote_ident(current_schema()), ', pg_temp');
    END LOOP;
END $$;
