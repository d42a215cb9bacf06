-- The fence of fencelock, version 2. Running this again is safe, and upgrades an earlier version.
DO $$
DECLARE
    schema_name CONSTANT name := 'fencelock';
    other record;
    role_name text;
BEGIN
    -- Installations that each run in a transaction wait for each other. The key is an arbitrary constant.
    PERFORM pg_advisory_xact_lock(7310575183467340652);

    -- With two fences in one database, two holders of a lock could each pass their own, and write to the same table.
    -- Any role that has a schema can imitate a fence, so only a first installation looks for one.
    IF to_regclass('fencelock.installation') IS NULL THEN
        SELECT nspname AS schema, rolname AS owner,
            rolname = current_user OR rolsuper OR relowner IN (datdba, 'pg_database_owner'::regrole) AS is_trusted INTO other
        FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace JOIN pg_roles ON pg_roles.oid = relowner
            JOIN pg_database ON datname = current_database()
        WHERE relpersistence <> 't' AND relname IN ('installation', 'fencelock_installation')
            AND obj_description(pg_class.oid, 'pg_class') = 'Marks the one fence of fencelock in this database.'
        ORDER BY is_trusted DESC;
        IF other.is_trusted THEN
            RAISE SQLSTATE 'FL007' USING MESSAGE = concat('fencelock FL007: this database already has a fence, in the schema ',
                other.schema, '. Drop it if no program uses it. Otherwise its owner, ', other.owner,
                ', can let you in with "fencelock sql postgresql --schema ', other.schema, ' --grant ROLE".');
        ELSIF FOUND THEN
            RAISE SQLSTATE 'FL007' USING MESSAGE = concat('fencelock FL007: the role ', other.owner, ' has a fence, or an imitation, ',
                'in the schema ', other.schema, '. A database has only one, and its code runs with the rights of every holder. ',
                'Ask the administrator of the database whether this one is to be shared or dropped.');
        END IF;
    ELSE
        SELECT relowner::regrole AS owner INTO other FROM pg_class WHERE oid = 'fencelock.installation'::regclass;
        IF NOT pg_has_role(other.owner, 'USAGE') THEN
            RAISE insufficient_privilege USING MESSAGE = concat('fencelock: only its owner, ', other.owner,
                ', may install or upgrade the fence. Run this as that role.');
        END IF;
    END IF;

    IF to_regnamespace(quote_ident(schema_name)) IS NULL THEN
        IF NOT has_database_privilege(current_database(), 'CREATE') THEN
            RAISE SQLSTATE 'FL007' USING MESSAGE = concat('fencelock FL007: ', current_user, ' may not create the schema ', schema_name,
                '. Install as the owner of the database, or name an existing schema with "fencelock sql postgresql --schema NAME".');
        END IF;
        EXECUTE format('CREATE SCHEMA %I', schema_name);
        FOR role_name IN -- roles that got access through default privileges
            SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            FROM pg_namespace, aclexplode(nspacl) WHERE nspname = schema_name AND grantee <> nspowner
        LOOP
            EXECUTE format('REVOKE ALL ON SCHEMA %I FROM %s', schema_name, role_name);
        END LOOP;
    END IF;

    -- The table is created here so that a shell which goes on after the errors above leaves no working fence behind.
    -- It has one row, which the last step of the installation inserts. Without that, the fence refuses everybody.
    CREATE TABLE IF NOT EXISTS fencelock.installation (
        id int PRIMARY KEY CHECK (id = 1),
        version int NOT NULL,
        secret uuid NOT NULL DEFAULT gen_random_uuid(), -- keeps roles without rights from interfering with evictions
        prunes bigint NOT NULL DEFAULT 0,
        bypass xid8                                     -- the last transaction that called bypass
    );
    COMMENT ON TABLE fencelock.installation IS 'Marks the one fence of fencelock in this database.';

    IF (SELECT version FROM fencelock.installation) > 2 THEN
        RAISE SQLSTATE 'FL007' USING MESSAGE = 'fencelock FL007: a newer version of the fence is installed. Upgrade this program.';
    END IF;
END $$;

-- One row for each lock.
CREATE TABLE IF NOT EXISTS fencelock.fence (
    guard text COLLATE "C" PRIMARY KEY,
    token bigint NOT NULL CHECK (token > 0), -- the highest that was admitted
    xact xid8 NOT NULL,                      -- the transaction that passed last
    predecessor text NOT NULL,               -- identifies the last pass with a lower token; 'bypass' retires the token
    passes bigint NOT NULL DEFAULT 1,        -- rises with each pass
    missing oid[] DEFAULT '{}',              -- the tables in which the holder knows of no row for this lock; NULL until it looks
    reloads bigint[] NOT NULL DEFAULT '{}',  -- the reloads of the lock's tables that the holder has seen
    parts jsonb NOT NULL DEFAULT '{}'        -- the parts that it has seen of each table, by the table's name and by its OID
);

-- The tables that have been protected. A renamed table is found by its OID, and a restored or copied one by its name.
CREATE TABLE IF NOT EXISTS fencelock.protected (
    target oid NOT NULL,         -- as a regclass, it would break the restore of a dump that lacks the table
    schema_name name NOT NULL,
    table_name name NOT NULL,
    prefix text COLLATE "C" NOT NULL,
    lock_column name NOT NULL,   -- '' if the prefix is the whole name of the lock
    free_inserts boolean NOT NULL,
    replaced boolean NOT NULL,   -- a holder may have read another table in this one's place
    PRIMARY KEY (schema_name, table_name)
);

-- The last TRUNCATE of each protected table or partition.
CREATE TABLE IF NOT EXISTS fencelock.truncated (
    target oid,
    xact xid8,
    PRIMARY KEY (target, xact)
);

-- A lock that has no row refuses tokens below the floor of any prefix of its name.
CREATE TABLE IF NOT EXISTS fencelock.floor (
    prefix text COLLATE "C" PRIMARY KEY,
    token bigint NOT NULL CHECK (token > 0)
);

-- The roles that may pass the fence. Privileges cannot record that: a later GRANT ON ALL TABLES would add roles,
-- and so would restoring a dump without its privileges.
CREATE TABLE IF NOT EXISTS fencelock.holder (
    role_name name PRIMARY KEY,
    may_bypass boolean NOT NULL DEFAULT false
);

-- This upgrades the tables of version 1, whose first form lacked fence.missing and the table "protected". It waits for every open
-- transaction at the fence. New holders queue behind it, as they do behind a bypass.
DO $$
DECLARE
    own_timeout CONSTANT text := current_setting('lock_timeout');
    primary_key name;
BEGIN
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'fencelock.fence'::regclass AND attname = 'reloads') THEN
        RETURN;
    END IF;
    PERFORM set_config('lock_timeout', coalesce(nullif(own_timeout, '0'), '5s'), true);
    ALTER TABLE fencelock.fence ADD IF NOT EXISTS missing oid[] DEFAULT '{}', ADD reloads bigint[] NOT NULL DEFAULT '{}',
        ADD parts jsonb NOT NULL DEFAULT '{}';

    IF (SELECT atttypid FROM pg_attribute WHERE attrelid = 'fencelock.protected'::regclass AND attname = 'replaced') = 'oid'::regtype THEN
        -- A former table matters only if a holder has found its row missing there.
        UPDATE fencelock.protected SET replaced = NULL WHERE replaced NOT IN (SELECT unnest(missing) FROM fencelock.fence);
        DELETE FROM fencelock.protected AS a USING fencelock.protected AS b
        WHERE (a.schema_name, a.table_name) = (b.schema_name, b.table_name) AND a.target < b.target;
        SELECT conname INTO primary_key FROM pg_constraint WHERE conrelid = 'fencelock.protected'::regclass AND contype = 'p';
        EXECUTE format('ALTER TABLE fencelock.protected DROP CONSTRAINT %I, ADD PRIMARY KEY (schema_name, table_name), '
            'ALTER target TYPE oid, ALTER replaced TYPE boolean USING replaced IS NOT NULL, ALTER replaced SET NOT NULL', primary_key);
    END IF;
    PERFORM set_config('lock_timeout', own_timeout, true);
END $$;

-- is_holder reports whether an installation has named the current role, or one whose rights it inherits.
CREATE OR REPLACE FUNCTION fencelock.is_holder() RETURNS boolean LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM fencelock.holder WHERE pg_has_role(to_regrole(quote_ident(role_name)), 'USAGE'));
END $$;

-- refuse_strangers runs before every write to the fence's tables. Whatever has been granted, it admits only their owner, and
-- the writes that advance and bypass make for a role that may call them. Row-level security would miss TRUNCATE, and break dumps
-- by roles that only read.
CREATE OR REPLACE FUNCTION fencelock.refuse_strangers() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_has_role((SELECT relowner FROM pg_class WHERE oid = TG_RELID), 'USAGE') THEN
        RETURN NULL;
    ELSIF NOT fencelock.is_holder() THEN
        RAISE SQLSTATE 'FL007' USING MESSAGE = concat('fencelock FL007: the installation has not named the role ', current_user,
            '. The fence''s owner can let it in with "fencelock sql postgresql --grant ROLE".');
    ELSIF TG_RELID = 'fencelock.fence'::regclass AND TG_OP IN ('INSERT', 'UPDATE')
        OR TG_RELID = 'fencelock.installation'::regclass AND TG_OP = 'INSERT' THEN
        RETURN NULL;
    ELSIF TG_RELID = 'fencelock.installation'::regclass AND TG_OP = 'UPDATE'
        AND EXISTS (SELECT FROM fencelock.holder WHERE may_bypass AND pg_has_role(to_regrole(quote_ident(role_name)), 'USAGE')) THEN
        RETURN NULL;
    END IF;
    RAISE insufficient_privilege USING MESSAGE = concat('fencelock: only the owner may ', TG_OP, ' ', TG_RELID::regclass);
END $$;

-- keep_installed lets a dump of the data be loaded where the fence has been installed. It skips the rows that are there already.
CREATE OR REPLACE FUNCTION fencelock.keep_installed() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    is_present boolean;
BEGIN
    IF TG_RELID = 'fencelock.installation'::regclass THEN -- the row of version 0 is from advance, which needs its conflict
        is_present := NEW.version > 0 AND EXISTS (SELECT FROM fencelock.installation);
    ELSIF TG_RELID = 'fencelock.holder'::regclass THEN
        is_present := EXISTS (SELECT FROM fencelock.holder WHERE role_name = NEW.role_name);
    ELSE
        is_present := EXISTS (SELECT FROM fencelock.protected WHERE (schema_name, table_name) = (NEW.schema_name, NEW.table_name));
    END IF;
    RETURN CASE WHEN NOT is_present THEN NEW END;
END $$;

-- digest returns 64 bits, as hex digits, that depend on a text and cannot be computed without the secret.
-- A copy of the database has the same secret, but another name.
CREATE OR REPLACE FUNCTION fencelock.digest(secret uuid, input text) RETURNS text LANGUAGE sql STABLE
RETURN left(encode(sha256(convert_to(concat_ws('/', secret, current_database(), input), 'UTF8')), 'hex'), 16);

-- protections returns the tables that each entry stands for: the one with its name, and the one with its OID. Both are only hints,
-- because a restore changes OIDs and may bring back other triggers. A table is protected if its triggers agree with the entry.
-- The function has no SET clause, so that it is inlined.
CREATE OR REPLACE FUNCTION fencelock.protections()
RETURNS TABLE (entry fencelock.protected, target regclass, is_protected boolean, is_tracked boolean)
LANGUAGE sql STABLE AS $$
    SELECT p, candidate,
        EXISTS (SELECT FROM pg_trigger WHERE tgrelid = candidate AND tgname = 'fencelock_update'
            AND position(convert_to(p.prefix, getdatabaseencoding()) || decode('00', 'hex')
                || convert_to(p.lock_column, getdatabaseencoding()) || decode('00', 'hex') IN tgargs) = 1),
        EXISTS (SELECT FROM pg_trigger WHERE tgrelid = candidate AND tgname = 'fencelock_row_created')
    FROM fencelock.protected AS p
        LEFT JOIN LATERAL (SELECT oid FROM pg_class WHERE relname = table_name AND relkind IN ('r', 'p', 'f')
            AND relnamespace = to_regnamespace(quote_ident(schema_name)) LIMIT 1) AS by_name (named) ON true,
        LATERAL (SELECT p.target UNION ALL SELECT named WHERE named <> p.target) AS candidates (candidate)
$$;

-- protected_root returns the table whose protection covers a table or a partition, or NULL.
CREATE OR REPLACE FUNCTION fencelock.protected_root(target regclass) RETURNS oid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT tgrelid FROM pg_trigger WHERE tgrelid = ANY (target::oid || ARRAY(SELECT relid::oid FROM pg_partition_ancestors(target)))
        AND tgname = 'fencelock_update' AND tgparentid = 0);
END $$;

-- A row whose key names its lock can be inserted without that lock. The holder may have seen that the row is missing, and must not
-- overwrite it then. An inserter cannot warn the holder cheaply or reliably, because it sees no pass that is uncommitted, rolled back
-- or newer than its snapshot. So the holder does the work, and inserts neither wait nor write anything else:
--
--  1. Each pass looks for the lock's row, and lists the tables that lack it in the fence's column "missing" (inspect_tables).
--  2. The holder's own inserts and deletes keep that list current (track_row).
--  3. A row that appears in a listed table is therefore somebody else's. Both the next pass and a write to that row fail with FL006.
--  4. A token's first list is part of its receipts, so it outlasts a rollback.
--
-- is_missing reports whether a table has no row with this key. It returns NULL if the column is not the whole primary key, or if the
-- current role cannot see all rows. A text that is no value of the key's type counts as not missing, because no such row can appear.
CREATE OR REPLACE FUNCTION fencelock.is_missing(target regclass, lock_column name, key text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off SET enable_seqscan = off AS $$
DECLARE
    key_type oid;
    operator_schema regnamespace;
    missing boolean;
BEGIN
    -- A type from an extension has its operator beside its operator class. Any other operator could not use the index.
    SELECT atttypid, (SELECT opcnamespace FROM pg_opclass WHERE oid = indclass[0]) INTO key_type, operator_schema
    FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
    WHERE indrelid = target AND indisprimary AND indnkeyatts = 1 AND attname = lock_column;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    -- A domain has checks, and may have no operator. The built-in types, with OIDs below 10000, are none.
    WHILE key_type >= 10000 LOOP
        EXIT WHEN NOT EXISTS (SELECT FROM pg_type WHERE oid = key_type AND typtype = 'd');
        SELECT typbasetype INTO key_type FROM pg_type WHERE oid = key_type;
    END LOOP;

    EXECUTE format('SELECT NOT EXISTS (SELECT FROM %1$s WHERE %2$I::%3$s OPERATOR(%4$s.=) %5$L::%3$s)',
        target, lock_column, format_type(key_type, -1), operator_schema, key) INTO missing;
    RETURN missing;
EXCEPTION WHEN data_exception THEN
    RETURN false;
WHEN syntax_error_or_access_rule_violation THEN -- also if the table has just been dropped
    RETURN NULL;
END $$;

-- is_missing_for_owner is is_missing for a holder that cannot see all rows, which proves itself with the secret. It looks only
-- into tables of the fence's owner, because planning a query can run code that the table's owner has chosen.
CREATE OR REPLACE FUNCTION fencelock.is_missing_for_owner(secret uuid, target regclass, key text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT fencelock.is_missing(p.target, (p.entry).lock_column, key)
        FROM fencelock.protections() AS p JOIN pg_class ON oid = p.target, fencelock.installation AS i
        WHERE p.target = $2 AND p.is_protected AND i.secret = $1 AND pg_get_userbyid(relowner) = current_user LIMIT 1);
END $$;

-- is_hidden reports whether row-level security may hide a table's rows from both of those functions. It is IMMUTABLE as is_key is.
CREATE OR REPLACE FUNCTION fencelock.is_hidden(target regclass) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_class
        WHERE oid = target AND relrowsecurity AND (pg_get_userbyid(relowner) <> current_user OR row_security_active(target)));
END $$;

-- A reload replaces a table's rows without running its row triggers: TRUNCATE, or a restore or a copy that takes the table's place.
-- A holder that has read the former rows must not write. Marking its fence would deadlock with a pass, which locks the fence before
-- the table. So again the holder does the work: a pass locks the table, and fails if it finds a recorded reload that is new to its
-- token, or misses a part that the token has seen.
--
-- lock_table waits for a reload, keeps the next one out, and reports whether it could. Unlike LOCK TABLE, preparing a query needs no
-- right on the table. The query is never planned, so it runs nobody's code.
CREATE OR REPLACE FUNCTION fencelock.lock_table(target regclass) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = on AS $$
BEGIN
    EXECUTE format('PREPARE fencelock_%1$s AS SELECT FROM %2$s; DEALLOCATE fencelock_%1$s', pg_current_xact_id(), target);
    IF pg_relation_filenode(target) IS NULL THEN
        PERFORM pg_partition_tree(target); -- locks every partition
    END IF;
    RETURN true;
EXCEPTION WHEN syntax_error_or_access_rule_violation THEN -- the table has just been dropped, or its schema is closed to this role
    RETURN false;
END $$;

-- lock_table_for_owner is lock_table for a holder that reaches the table only through a view or a function.
CREATE OR REPLACE FUNCTION fencelock.lock_table_for_owner(target regclass) RETURNS boolean
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$ SELECT fencelock.lock_table(target) $$;

-- lock_partitions is lock_table for only those partitions that can have a lock's rows. Planning a query locks them.
CREATE OR REPLACE FUNCTION fencelock.lock_partitions(target regclass, lock_column name, key text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
BEGIN
    EXECUTE format('EXPLAIN SELECT FROM %s WHERE %I = %L', target, lock_column, key);
    RETURN true;
EXCEPTION WHEN data_exception OR syntax_error_or_access_rule_violation THEN
    RETURN false;
END $$;

-- storage returns a table's reloads, which are the transactions that have truncated it, and its parts. Those are the table's OID,
-- and for each partition that of its trigger, which is new whenever the partition is attached. Where no trigger records TRUNCATE,
-- the file's number, negated, is a part too, so VACUUM FULL counts. A trigger that is added later keeps that number as its argument.
-- is_current is false if the snapshot is too old to show all this.
CREATE OR REPLACE FUNCTION fencelock.storage(root oid, OUT reloads bigint[], OUT parts bigint[], OUT is_current boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    SELECT ARRAY(SELECT xact FROM fencelock.truncated WHERE target = root ORDER BY xact)::text[],
        ARRAY[root::bigint, -coalesce((SELECT nullif(split_part(encode(tgargs, 'escape'), chr(92), 1), '')::bigint
            FROM pg_trigger WHERE tgrelid = root AND tgname = 'fencelock_truncate'), relfilenode::bigint)],
        relfilenode = coalesce(pg_relation_filenode(root), 0)
    INTO reloads, parts, is_current FROM pg_class WHERE oid = root;

    IF parts[2] = 0 THEN -- it is partitioned; pg_partition_tree would lock every partition
        WITH RECURSIVE tree (part) AS (
            SELECT inhrelid FROM pg_inherits WHERE inhparent = root
            UNION ALL
            SELECT unnest(ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = part)) FROM tree WHERE pg_relation_filenode(part) IS NULL
        ), partitions AS (
            SELECT part, (SELECT relfilenode FROM pg_class WHERE oid = part) AS file,
                (SELECT oid FROM pg_trigger WHERE tgrelid = part AND tgname = 'fencelock_update') AS attachment,
                (SELECT nullif(split_part(encode(tgargs, 'escape'), chr(92), 1), '')::bigint
                    FROM pg_trigger WHERE tgrelid = part AND tgname = 'fencelock_truncate') AS first_file
            FROM tree ORDER BY part
        )
        SELECT reloads || ARRAY(SELECT xact::text::bigint FROM fencelock.truncated WHERE target IN (TABLE tree) ORDER BY 1),
            parts || array_agg(coalesce(attachment, part)::bigint) || array_agg(-coalesce(first_file, file::bigint)),
            bool_and(file = coalesce(pg_relation_filenode(part), 0)
                AND pg_partition_root(part) IS NOT DISTINCT FROM (SELECT pg_partition_root(root))) IS NOT FALSE
        INTO reloads, parts, is_current FROM partitions;
    END IF;
END $$;

-- inspect_tables completes the fence's row in each pass, once that row is locked. For each table that the lock guards, it checks that
-- no unprotected copy has replaced the table, looks for the lock's row, and lists the reloads.
CREATE OR REPLACE FUNCTION fencelock.inspect_tables() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    is_first CONSTANT boolean := NEW.token > OLD.token OR NEW.missing IS NULL; -- no pass of this token has looked yet
    guarded record;
    is_missing boolean;
    setting text;
    stored record;
    changes bigint[] := '{}'; -- the reloads and parts that a new table does not have, for the receipt
    ignored text; -- takes the result of set_config, because PERFORM would run a query in every pass
BEGIN
    NEW.missing := '{}';
    NEW.reloads := '{}';
    IF is_first THEN
        NEW.parts := '{}';
        IF current_setting('fencelock_call.announce', true) = 'on' THEN
            NEW.missing := NULL;
            RETURN NEW;
        END IF;
    END IF;

    FOR guarded IN
        SELECT target, target::text AS name, is_protected, is_tracked, (entry).lock_column, (entry).schema_name, (entry).table_name,
            substr(NEW.guard, length((entry).prefix) + 1) AS key,
            target <> (entry).target AS is_unrecorded, target <> (entry).target OR (entry).replaced AS is_replacement
        FROM fencelock.protections()
        WHERE starts_with(NEW.guard, (entry).prefix) AND ((entry).lock_column <> '' OR (entry).prefix = NEW.guard) ORDER BY target
    LOOP
        IF guarded.is_unrecorded AND NOT guarded.is_protected THEN
            RAISE SQLSTATE 'FL007' USING MESSAGE = format('fencelock FL007: the protected table %1$s has been replaced by one '
                'without its triggers. Run "fencelock sql postgresql --protect %1$s" again, with the flags that it had, or '
                '"fencelock sql postgresql --unprotect %1$s".', guarded.schema_name || '.' || guarded.table_name);
        END IF;
        CONTINUE WHEN NOT guarded.is_protected;
        ignored := set_config('fencelock_call.inspected_' || guarded.target::oid, 'on', true); -- see require_inspection

        is_missing := NULL;
        IF guarded.is_tracked THEN
            is_missing := fencelock.is_missing(guarded.target, guarded.lock_column, guarded.key);
            IF is_missing IS NULL THEN
                is_missing := fencelock.is_missing_for_owner((SELECT secret FROM fencelock.installation), guarded.target, guarded.key);
            END IF;
        END IF;

        IF is_missing IS NULL THEN -- a lookup would have locked the table
            PERFORM pg_relation_filenode(guarded.target) IS NULL AND guarded.lock_column <> ''
                    AND fencelock.lock_partitions(guarded.target, guarded.lock_column, guarded.key)
                OR fencelock.lock_table(guarded.target) OR fencelock.lock_table_for_owner(guarded.target);
        END IF;
        stored := fencelock.storage(guarded.target);
        IF stored.parts[2] = 0 THEN
            ignored := set_config('fencelock_call.partitioned', 'on', true); -- see accept_own_parts
        END IF;
        IF NOT stored.is_current OR guarded.target::text <> guarded.name THEN
            RAISE serialization_failure USING MESSAGE = concat('fencelock: ', guarded.name, ' has been rewritten or replaced ',
                'since this transaction began. Repeat the transaction.');
        ELSIF guarded.is_replacement THEN
            stored.reloads := stored.reloads || -guarded.target::oid::bigint;
        END IF;
        NEW.reloads := NEW.reloads || stored.reloads;
        NEW.parts := NEW.parts || jsonb_build_object(guarded.name, stored.parts::text, guarded.target::oid, stored.parts::text);
        IF is_first THEN
            changes := changes || stored.reloads || array_remove(stored.parts[2:], -stored.parts[1]);
        ELSIF NOT (stored.reloads <@ (OLD.reloads || ARRAY[OLD.xact, NEW.xact]::text[]::bigint[]) -- its own do not count
            AND stored.parts @> ((OLD.parts ->> guarded.name)::bigint[] || (OLD.parts ->> guarded.target::oid::text)::bigint[])) THEN
            RAISE SQLSTATE 'FL006' USING MESSAGE = concat('fencelock FL006: TRUNCATE, a restore or a copy has replaced the rows of ',
                guarded.target, ' since an earlier transaction of this holder of lock ', quote_literal(NEW.guard), '. ',
                'Take the lock again, and read afresh.');
        END IF;
        CONTINUE WHEN NOT guarded.is_tracked;

        setting := 'fencelock_call.row_' || guarded.target::oid; -- decides whether track_row runs; see track
        IF is_missing THEN
            NEW.missing := NEW.missing || guarded.target::oid;
            ignored := set_config(setting, 'missing', true);
        ELSIF is_missing IS NULL AND fencelock.is_key(guarded.target, guarded.lock_column) AND NOT fencelock.is_hidden(guarded.target) THEN
            -- The holder lacks the right to look. It may never use this table, so only its writes are refused, by track_row.
            PERFORM set_config(setting, 'missing', true), set_config(setting || '_unread', 'on', true);
        ELSIF NOT is_missing AND NOT is_first AND guarded.target = ANY (OLD.missing) THEN
            RAISE SQLSTATE 'FL006' USING MESSAGE = concat('fencelock FL006: the row of lock ', quote_literal(NEW.guard),
                ' has been inserted into ', guarded.target, ' since an earlier transaction of this holder. ',
                'Take the lock again, and read afresh.');
        ELSIF NOT is_missing AND current_setting(setting, true) IS DISTINCT FROM 'missing' THEN
            ignored := set_config(setting, 'present', true);
        END IF;
    END LOOP;

    IF is_first AND (NEW.missing <> '{}' OR changes <> '{}') THEN
        NEW.predecessor := concat_ws('.', NEW.predecessor, 'missing', nullif(array_to_string(NEW.missing, '.'), ''),
            CASE WHEN changes <> '{}' THEN 'reloads.' || fencelock.digest(NULL, changes::text) END);
    END IF;
    RETURN NEW;
END $$;

-- accept_own_parts runs during the commit of a pass that has found a partitioned table. The pass has locked the partitions that can
-- have the lock's rows, so it is the holder who has dropped, detached or truncated any of those since. That must not retire it.
CREATE OR REPLACE FUNCTION fencelock.accept_own_parts() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    seen record;
    present text;
BEGIN
    IF current_setting('track_counts')::boolean
        AND pg_stat_get_xact_tuples_updated('pg_class'::regclass) + pg_stat_get_xact_tuples_deleted('pg_class'::regclass) = 0 THEN
        RETURN NULL; -- this transaction has changed no table's definition or file
    END IF;
    FOR seen IN SELECT value, (value::bigint[])[1] AS root, array_agg(key) AS keys FROM jsonb_each_text(NEW.parts) GROUP BY value LOOP
        CONTINUE WHEN current_setting('fencelock_call.inspected_' || seen.root, true) IS DISTINCT FROM 'on';
        present := (fencelock.storage(seen.root::oid)).parts;
        IF present <> seen.value THEN
            UPDATE fencelock.fence SET parts = parts || (SELECT jsonb_object_agg(key, present) FROM unnest(seen.keys) AS key)
            WHERE guard = NEW.guard;
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- advance raises the fence or refuses the token, and keeps other holders out until the transaction ends.
-- It returns a receipt. A rollback undoes the pass, so a holder shows its earlier receipts when it comes again,
-- and is refused if somebody else has passed in the meantime, or if a pass that it has seen commit is gone.
CREATE OR REPLACE FUNCTION fencelock.advance(lock_name text, lock_token bigint, receipts text DEFAULT '') RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
DECLARE
    evict_after CONSTANT interval := '1 second'; -- how long an older holder may keep a newer one waiting
    cure CONSTANT text := 'Take the lock again. If every holder is refused, see docs/guides/sql.md.';
    own_timeout CONSTANT text := current_setting('lock_timeout');
    lock_limit CONSTANT interval := nullif(own_timeout, '0');
    statement_limit CONSTANT interval := nullif(current_setting('statement_timeout'), '0');
    began CONSTANT timestamptz := clock_timestamp();
    deadline timestamptz := began + lock_limit; -- NULL without a lock_timeout
    evicted boolean;
    remaining interval;
    wait interval := least(evict_after, lock_limit, statement_limit / 4);
    secret CONSTANT uuid := (SELECT secret FROM fencelock.installation WHERE id = 1 AND version <= 2);
    tag bigint;
    earlier text;
    lowest bigint;
    passes bigint;
    issuer text;
    stem text;
    has_looked boolean;
    announced text;
    receipt text;
    query text;
    ignored text; -- as in inspect_tables
BEGIN
    IF (lock_token > 0 AND octet_length(lock_name) <= 255 AND receipts IS NOT NULL
        AND lock_name COLLATE "C" !~ '[#[:cntrl:]]|(^|/)(|@|@seal|@broken|[.]|[.][.])(/|$)') IS NOT TRUE THEN
        RAISE SQLSTATE 'FL004' USING MESSAGE = concat('fencelock FL004: want the name of a lock and a token above 0, got ',
            quote_nullable(left(lock_name, 60)), ' and ', quote_nullable(lock_token),
            '. A name has up to 255 bytes, no # or control character, and no part between slashes that is ',
            'empty, ".", "..", "@", "@seal" or "@broken".');
    END IF;
    IF secret IS NULL THEN
        RAISE SQLSTATE 'FL007' USING MESSAGE = 'fencelock FL007: the fence cannot see its own rows. Install its newest version.';
    END IF;

    -- Other sessions cannot see an uncommitted token, but they can see advisory locks. These two exclude nobody:
    -- each has one half of the tag and one half of the token as its key. The tag is new in every transaction,
    -- so a role that does not know the secret can neither take these locks first nor imitate them.
    tag := ('x' || fencelock.digest(secret, pg_current_xact_id()::xid || '/' || lock_name))::bit(64)::bigint;
    PERFORM pg_try_advisory_xact_lock_shared(tag::bit(32)::int, lock_token::bit(32)::int),
        pg_try_advisory_xact_lock_shared((tag >> 32)::int, (lock_token >> 32)::int);

    LOOP
        BEGIN
            ignored := set_config('lock_timeout', ceil(extract(epoch FROM wait) * 1000)::text, true);
            -- An equal token updates the row too: above READ COMMITTED, that fails whoever has an older snapshot.
            INSERT INTO fencelock.fence AS fence VALUES (lock_name, lock_token, pg_current_xact_id(), '')
            ON CONFLICT (guard) DO UPDATE SET token = excluded.token, xact = excluded.xact, passes = fence.passes + 1,
                predecessor = CASE WHEN fence.token < excluded.token THEN fence.token || '.' || fence.xact ELSE fence.predecessor END
            WHERE fence.token <= excluded.token
            RETURNING fence.predecessor, fence.passes, fence.missing IS NOT NULL INTO earlier, passes, has_looked;
            EXIT;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            evicted := fencelock.evict(secret, lock_name, lock_token);
            IF evicted AND lock_limit < 3 * evict_after THEN
                deadline := began + 3 * evict_after; -- the session needs time to end
            END IF;
            remaining := deadline - clock_timestamp();
            IF remaining <= '0' OR SQLSTATE = '40P01' AND NOT evicted THEN
                RAISE;
            END IF;
            -- The server looks for deadlocks only during a wait that outlasts deadlock_timeout.
            wait := least(evict_after + current_setting('deadlock_timeout')::interval, remaining, statement_limit / 2);
        END;
    END LOOP;
    ignored := set_config('lock_timeout', own_timeout, true);

    IF earlier IS NULL THEN
        RAISE SQLSTATE 'FL001' USING MESSAGE = concat('fencelock FL001: token ', lock_token, ' is stale: the fence is at ',
            (SELECT token FROM fencelock.fence WHERE guard = lock_name), ' for lock ', quote_literal(lock_name), '. ', cure);
    ELSIF earlier = 'bypass' THEN
        RAISE SQLSTATE 'FL006' USING MESSAGE = concat('fencelock FL006: a bypass or an insert has changed the rows of lock ',
            quote_literal(lock_name), ' since an earlier transaction of this holder. Take the lock again, and read afresh.');
    ELSIF earlier = '' THEN
        -- The row is new. The floor is read after the insert: if the row was pruned, the floor was raised by then.
        IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
            -- This locks nothing, and fails with 40001 if there has been a prune or a bypass since the snapshot.
            INSERT INTO fencelock.installation VALUES (1, 0) ON CONFLICT DO NOTHING;
        END IF;
        SELECT coalesce(max(token), 0) INTO lowest FROM fencelock.floor WHERE starts_with(lock_name, prefix);
        IF lock_token < lowest THEN
            RAISE SQLSTATE 'FL002' USING MESSAGE = concat('fencelock FL002: token ', lock_token, ' is stale: the floor is at ',
                lowest, ' and lock ', quote_literal(lock_name), ' has no fence. ', cure);
        END IF;
        -- Whoever has passed before has been pruned, which has changed the floor. A bypass has had no row to mark, so any one counts.
        earlier := concat_ws('.', 'floor', lowest, (SELECT bypass FROM fencelock.installation));
        -- Under SERIALIZABLE, an UPDATE would also read. The trigger inspect_tables completes the row.
        INSERT INTO fencelock.fence VALUES (lock_name, lock_token, pg_current_xact_id(), earlier)
        ON CONFLICT (guard) DO UPDATE SET predecessor = excluded.predecessor, missing = NULL
        RETURNING predecessor, missing IS NOT NULL INTO earlier, has_looked;
    END IF;

    -- The receipt of announce says nothing about the tables, so it agrees with whatever inspect_tables has appended since.
    issuer := 'receipt:' || fencelock.digest(secret, '') || ':';
    announced := issuer || split_part(earlier, '.missing', 1) || '.announced:';
    stem := CASE WHEN has_looked THEN issuer || earlier || ':' ELSE announced END;
    receipts := replace(receipts, announced, stem);

    -- After a committed pass, the predecessor stays as it is, and every later pass has a higher number.
    FOREACH receipt IN ARRAY string_to_array(receipts, ' ') LOOP
        IF starts_with(receipt, 'committed-' || issuer)
            AND (passes > nullif(split_part(receipt, 'committed-' || stem, 2), '')::bigint) IS NOT TRUE THEN
            RAISE SQLSTATE 'FL008' USING MESSAGE = concat('fencelock FL008: a committed transaction of this holder of lock ',
                quote_literal(lock_name), ' is gone, as after a failover or a restore. Take the lock again, and check the data.');
        END IF;
    END LOOP;

    -- Once the copies of the current stem are removed, any other receipt from this database shows that the predecessor has changed.
    IF strpos(replace(receipts, stem, ''), issuer) > 0 THEN
        RAISE SQLSTATE 'FL006' USING MESSAGE = concat('fencelock FL006: another holder of lock ', quote_literal(lock_name),
            ', a bypass, an insert or TRUNCATE may have written since an earlier transaction of this one was rolled back. ',
            'Take the lock again, and read afresh.');
    END IF;

    -- A bare call is a single query that names this function. Strings, comments and the quotes around names are ignored.
    query := replace(regexp_replace(current_query(), '''[^'']*''|--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/', ' ', 'g'), '"', '');
    IF query ~* '^[\s(]*(select|values|with)\M[^;]*fencelock[._]advance(_all|_bounded)?\s*\([^;]*[;\s]*$'
        AND query !~* '^\s*with\M.*\m(insert|update|delete|merge)\M' THEN
        ignored := set_config('fencelock_call.bare', extract(epoch FROM statement_timestamp())::text, true);
    END IF;
    RETURN stem || passes;
END $$;

-- advance_bounded is advance for a caller that starts over by itself. It fails with 55P03 after three seconds, which suffice for
-- an eviction, or after a shorter lock_timeout. The rest of the transaction keeps its own lock_timeout.
CREATE OR REPLACE FUNCTION fencelock.advance_bounded(lock_name text, lock_token bigint, receipts text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    max_wait CONSTANT text := '3s';
    own_timeout CONSTANT text := current_setting('lock_timeout');
    receipt text;
    ignored text; -- as in inspect_tables
BEGIN
    IF own_timeout = '0' OR own_timeout::interval > max_wait::interval THEN
        ignored := set_config('lock_timeout', max_wait, true);
    END IF;
    receipt := fencelock.advance(lock_name, lock_token, receipts);
    ignored := set_config('lock_timeout', own_timeout, true);
    RETURN receipt;
END $$;

-- announce is advance_bounded for a holder's first pass, if that reads nothing and is committed at once. It shuts out older holders,
-- but leaves the tables to the next pass. Until then, the holder may insert its own row without the lock.
CREATE OR REPLACE FUNCTION fencelock.announce(lock_name text, lock_token bigint) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    receipt text;
BEGIN
    PERFORM set_config('fencelock_call.announce', 'on', true);
    receipt := fencelock.advance_bounded(lock_name, lock_token, '');
    PERFORM set_config('fencelock_call.announce', '', true);
    RETURN receipt;
END $$;

-- refuse_autocommit runs during the commit. It fails if the statement that commits is also one that did nothing but
-- call advance. A function that passes the fence and then writes is one transaction, and is not refused.
CREATE OR REPLACE FUNCTION fencelock.refuse_autocommit() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('fencelock_call.bare', true) = extract(epoch FROM statement_timestamp())::text THEN
        RAISE SQLSTATE 'FL003' USING MESSAGE = 'fencelock FL003: no transaction is open, so nothing is fenced. Begin one first.';
    END IF;
    RETURN NULL;
END $$;

-- Creating a trigger waits for every open transaction at the fence, so it is done only once.
DO $$
DECLARE
    own regclass;
BEGIN
    FOREACH own IN ARRAY
        ARRAY['fencelock.installation', 'fencelock.fence', 'fencelock.floor', 'fencelock.holder', 'fencelock.protected',
            'fencelock.truncated']
    LOOP
        IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = own AND tgname = 'refuse_strangers') THEN
            EXECUTE format('CREATE TRIGGER refuse_strangers BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s '
                'EXECUTE FUNCTION fencelock.refuse_strangers()', own);
        END IF;
    END LOOP;
    FOREACH own IN ARRAY ARRAY['fencelock.installation', 'fencelock.holder', 'fencelock.protected'] LOOP
        IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = own AND tgname = 'keep_installed') THEN
            EXECUTE format('CREATE TRIGGER keep_installed BEFORE INSERT ON %s FOR EACH ROW EXECUTE FUNCTION fencelock.keep_installed()',
                own);
        END IF;
    END LOOP;
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'fencelock.fence'::regclass AND tgname = 'inspect_tables') THEN
        CREATE TRIGGER inspect_tables BEFORE UPDATE ON fencelock.fence FOR EACH ROW
        WHEN ((NEW.passes > OLD.passes OR OLD.predecessor = '') AND NEW.predecessor <> 'bypass')
        EXECUTE FUNCTION fencelock.inspect_tables();
    END IF;
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'fencelock.fence'::regclass AND tgname = 'accept_own_parts') THEN
        CREATE CONSTRAINT TRIGGER accept_own_parts AFTER UPDATE ON fencelock.fence INITIALLY DEFERRED FOR EACH ROW
        WHEN (current_setting('fencelock_call.partitioned', true) = 'on' AND (NEW.passes > OLD.passes OR OLD.predecessor = ''))
        EXECUTE FUNCTION fencelock.accept_own_parts();
    END IF;
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'fencelock.fence'::regclass AND tgname = 'refuse_autocommit') THEN
        CREATE CONSTRAINT TRIGGER refuse_autocommit AFTER INSERT OR UPDATE ON fencelock.fence
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fencelock.refuse_autocommit();
    END IF;
END $$;

-- evict ends the sessions that have announced a lower token, and reports whether there were any.
CREATE OR REPLACE FUNCTION fencelock.evict(secret uuid, lock_name text, lock_token bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    holder int;
BEGIN
    FOR holder IN
        WITH locks AS MATERIALIZED (SELECT * FROM pg_locks WHERE granted AND pid <> pg_backend_pid()),
        announced AS (SELECT pid, classid, objid FROM locks WHERE locktype = 'advisory' AND objsubid = 2),
        tagged AS MATERIALIZED (
            SELECT pid, ('x' || fencelock.digest(secret, transactionid || '/' || lock_name))::bit(64)::bigint AS tag
            FROM locks WHERE locktype = 'transactionid'
        )
        SELECT pid FROM tagged JOIN announced low USING (pid) JOIN announced high USING (pid)
        WHERE low.classid = tag::bit(32)::int::oid AND high.classid = (tag >> 32)::int::oid
        GROUP BY pid HAVING max(high.objid::bigint << 32 | low.objid::bigint) < lock_token
    LOOP
        BEGIN
            PERFORM pg_terminate_backend(holder);
        EXCEPTION WHEN insufficient_privilege THEN
            PERFORM fencelock.terminate_as_login(holder);
        END;
    END LOOP;
    RETURN FOUND;
EXCEPTION WHEN insufficient_privilege THEN
    RAISE SQLSTATE 'FL005' USING MESSAGE = concat('fencelock FL005: an older holder blocks the fence in session ', holder,
        ', whose login ', (SELECT usename FROM pg_stat_activity WHERE pid = holder), ' cannot be ended by the login ', session_user,
        '. Let all holders use one login that is no superuser, or grant pg_signal_backend to ', current_user, '.');
END $$;

-- terminate_as_login is for a session that has run SET ROLE. Its role may not end the sessions of its own login.
CREATE OR REPLACE FUNCTION fencelock.terminate_as_login(holder int) RETURNS boolean LANGUAGE sql SET role = 'none'
RETURN pg_terminate_backend(holder);

-- advance_all passes several fences in the order of their names, so that two calls cannot deadlock.
CREATE OR REPLACE FUNCTION fencelock.advance_all(lock_names text[], lock_tokens bigint[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    held record;
BEGIN
    FOR held IN SELECT * FROM unnest(lock_names, lock_tokens) AS given (name, token) ORDER BY name COLLATE "C" LOOP
        PERFORM fencelock.advance(held.name, held.token);
    END LOOP;
    IF NOT FOUND THEN
        RAISE SQLSTATE 'FL004' USING MESSAGE = 'fencelock FL004: want at least one lock';
    END IF;
END $$;

-- next_token is for holders of a lock that has no tokens of its own. It raises the fence to a new token, commits, and only then
-- returns that token. Tokens follow the clock, in milliseconds, so that they do not repeat after a restore. They stay below 10^15,
-- and those of a cluster are above.
CREATE OR REPLACE PROCEDURE fencelock.next_token(lock_name text, INOUT token bigint DEFAULT NULL) LANGUAGE plpgsql AS $$
BEGIN
    COMMIT; -- fails inside the caller's transaction, whose rollback would undo the pass
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    SET LOCAL search_path = pg_catalog, pg_temp; -- a procedure that commits cannot have a SET clause
    IF current_setting('lock_timeout') = '0' THEN
        SET LOCAL lock_timeout = '1min';
    END IF;
    SET LOCAL fencelock_call.announce = on; -- the holder has yet to read anything
    BEGIN
        -- The new token is not known until the row is locked. The highest possible one stands in for it, and evicts any holder.
        PERFORM fencelock.advance(lock_name, 999999999999999);
    EXCEPTION WHEN SQLSTATE 'FL001' OR SQLSTATE 'FL002' THEN
        RAISE SQLSTATE 'FL009' USING MESSAGE = concat('fencelock FL009: lock ', quote_literal(lock_name),
            ' has moved to the tokens of a cluster, by a pass or a prune. Take the lock from that cluster, or use another name.');
    END;
    -- The predecessor has the token of the previous pass, or else the floor.
    UPDATE fencelock.fence AS fence SET token = greatest(split_part(replace(predecessor, 'floor.', ''), '.', 1)::bigint + 1,
        floor(extract(epoch FROM clock_timestamp()) * 1000))
    WHERE guard = lock_name RETURNING fence.token INTO token;
    COMMIT;
END $$;

-- passed returns the token with which this transaction has passed the fence, or NULL.
-- Transaction IDs can repeat in a database that was restored from a dump, but then the row is older than the transaction.
-- Under SERIALIZABLE, a sequential scan would conflict with the holders of all other locks.
CREATE OR REPLACE FUNCTION fencelock.passed(lock_name text) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT token FROM fencelock.fence WHERE guard = lock_name AND xact = pg_current_xact_id() AND age(xmin) <= 0);
END $$;

-- check fails unless this transaction has passed the fence with this token.
CREATE OR REPLACE FUNCTION fencelock.check(lock_name text, lock_token bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (fencelock.passed(lock_name) = lock_token) IS NOT TRUE THEN
        RAISE SQLSTATE 'FL003' USING MESSAGE = concat('fencelock FL003: this transaction has not passed the fence of ',
            quote_nullable(lock_name), '. Call fencelock.advance inside a transaction, and do not end that before the work is done.');
    END IF;
END $$;

-- bypass opens all protected tables to this transaction. It waits for every fenced transaction, and keeps new ones out until
-- this one ends. It is recorded in a table, because any role can change a setting.
CREATE OR REPLACE FUNCTION fencelock.bypass() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    own_timeout CONSTANT text := current_setting('lock_timeout');
BEGIN
    -- The snapshot would be older than the wait, and hide the holders that have passed in the meantime.
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RAISE invalid_transaction_state USING MESSAGE = 'fencelock: a bypass needs the isolation level READ COMMITTED',
            HINT = 'Begin the transaction with SET TRANSACTION ISOLATION LEVEL READ COMMITTED.';
    END IF;
    -- New holders queue behind this wait, so a stalled one must not make it last forever.
    PERFORM set_config('lock_timeout', coalesce(nullif(own_timeout, '0'), '5s'), true);
    LOCK fencelock.fence IN EXCLUSIVE MODE;
    PERFORM set_config('lock_timeout', own_timeout, true);
    -- No holder can evict this transaction, so the server must end it if its client stalls.
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        PERFORM set_config('idle_in_transaction_session_timeout', '30s', true);
    END IF;
    UPDATE fencelock.installation SET bypass = pg_current_xact_id() WHERE id = 1;
    PERFORM set_config('fencelock_call.bypass', 'on', true); -- grants nothing; see protect
END $$;

-- missing_column returns one of the names that the table has no stored column for, or NULL.
CREATE OR REPLACE FUNCTION fencelock.missing_column(target regclass, columns name[]) RETURNS name
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    wanted name;
BEGIN
    FOREACH wanted IN ARRAY columns LOOP
        IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = target AND attname = wanted AND attnum > 0 AND attgenerated <> 'v') THEN
            RETURN wanted;
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- is_key reports whether a column is a table's whole primary key. It is only for a trigger's condition, which PostgreSQL prepares
-- anew for each statement. The key cannot change during a statement, so IMMUTABLE is safe there, and saves a call for each row.
CREATE OR REPLACE FUNCTION fencelock.is_key(target regclass, lock_column name) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND conkey = ARRAY[attnum]
        WHERE conrelid = coalesce(pg_partition_root(target), target) AND contype = 'p' AND attname = lock_column);
END $$;

-- free_columns returns a JSON object with a null for each column that is not protected. With it, a trigger's condition can blank those
-- columns in both rows, and compare the rest as stored, without naming any column. A domain might refuse the null, so its columns are
-- left to guard_row. So is every row if the result is NULL: a protected column is gone, the condition would compute a virtual column,
-- which can fail, or the writer is a holder, whose updates usually get there anyway. It is IMMUTABLE as is_key is.
CREATE OR REPLACE FUNCTION fencelock.free_columns(target regclass, columns name[]) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    IF current_setting('fencelock_call.inspected_' || target::oid, true) = 'on' THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT jsonb_object_agg(attname, NULL::text)
            FILTER (WHERE attname <> ALL (columns) AND (SELECT typtype <> 'd' FROM pg_type WHERE oid = atttypid))
        FROM pg_attribute WHERE attrelid = target AND attnum > 0 AND NOT attisdropped
        HAVING array_agg(attname) @> columns AND every(attgenerated <> 'v'));
END $$;

-- require_inspection runs before a holder changes a row of a table for which inspect_tables has left no setting. It fails if the holder
-- could overwrite an insert: because no pass finds the table, or because track_row has lost the setting that makes it run.
CREATE OR REPLACE FUNCTION fencelock.require_inspection(root regclass, lock_name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('fencelock_call.inspected_' || root::oid, true) = 'on' THEN
        RETURN;
    ELSIF NOT EXISTS (SELECT FROM fencelock.protections() WHERE target = root AND is_protected)
        AND (SELECT relpersistence <> 't' FROM pg_class WHERE oid = root) THEN
        RAISE SQLSTATE 'FL007' USING MESSAGE = format('fencelock FL007: the fence has no record of the protected table %1$s, as after '
            'a restore. Run "fencelock sql postgresql --protect %1$s" again, with the flags that it had.', root);
    ELSIF EXISTS (SELECT FROM fencelock.fence WHERE guard = lock_name AND missing IS DISTINCT FROM '{}' AND predecessor <> 'bypass') THEN
        RAISE SQLSTATE 'FL003' USING MESSAGE = concat('fencelock FL003: the pass of lock ', quote_literal(lock_name),
            ' is incomplete. Call fencelock.advance after any RESET ALL or fencelock.announce.');
    END IF;
END $$;

-- guard_row is the trigger of a protected table. It runs after each row, when no other trigger can change that any more.
-- Its arguments are the prefix of the lock's name, the column that has the rest or '', and the protected columns, if not all are.
-- They are names, because a trigger that refers to a column forbids changing its type, and is dropped with it.
--
-- It runs as the fence's owner, so that writers need no rights on the fence. Therefore it must never cast a column's value:
-- a cast can be anybody's code. Its settings make a lock's name the same in every session.
CREATE OR REPLACE FUNCTION fencelock.guard_row() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO' SET TimeZone = 'UTC' AS $$
DECLARE
    prefix CONSTANT text := TG_ARGV[0];
    lock_column CONSTANT name := TG_ARGV[1];
    columns CONSTANT name[] := array_remove(TG_ARGV[1:], '');
    missing CONSTANT name := fencelock.missing_column(TG_RELID, columns);
    is_inspected CONSTANT boolean := current_setting('fencelock_call.inspected_' || TG_RELID, true) IS NOT DISTINCT FROM 'on';
    select_locks CONSTANT text := format('SELECT CASE WHEN ($1).%1$I IS NOT NULL THEN concat($3, ($1).%1$I) END, '
        'CASE WHEN ($2).%1$I IS NOT NULL THEN concat($3, ($2).%1$I) END', lock_column);
    changed boolean;
    old_lock text := prefix;
    new_lock text := prefix;
    lock_name text;
BEGIN
    IF missing IS NOT NULL THEN
        RAISE SQLSTATE 'FENCE' USING MESSAGE = format('fencelock: %s of %s is refused: its protection names the column %s, which is gone',
            TG_OP, TG_TABLE_NAME, missing), HINT = 'Protect the table again, with the columns that it has now.';
    END IF;

    -- The usual case is a holder that updates its own row. It may change any column, which saves the comparison.
    IF TG_OP = 'UPDATE' AND is_inspected THEN
        IF lock_column <> '' THEN
            EXECUTE select_locks INTO old_lock, new_lock USING OLD, NEW, prefix;
        END IF;
        IF old_lock = new_lock AND fencelock.passed(old_lock) IS NOT NULL THEN
            RETURN NULL;
        END IF;
    END IF;

    -- This compares the stored bytes. The operator = may ignore case, and some types have none. Comparing to_jsonb of the rows
    -- would be faster, but that takes NULL for JSON's null, rounds floats as the session says, and fails on some valid JSON.
    IF TG_OP = 'UPDATE' AND TG_NARGS > 2 THEN
        EXECUTE (SELECT format('SELECT record_image_ne(ROW(%s), ROW(%s))',
            string_agg(format('($1).%I', name), ', '), string_agg(format('($2).%I', name), ', ')) FROM unnest(columns) AS name)
        INTO changed USING OLD, NEW;
        IF NOT changed THEN
            RETURN NULL;
        END IF;
    END IF;

    IF lock_column <> '' THEN
        EXECUTE select_locks INTO old_lock, new_lock USING OLD, NEW, prefix;
    END IF;
    FOREACH lock_name IN ARRAY
        CASE TG_OP WHEN 'INSERT' THEN ARRAY[new_lock] WHEN 'DELETE' THEN ARRAY[old_lock] ELSE ARRAY[old_lock, new_lock] END
    LOOP
        IF fencelock.passed(lock_name) IS NOT NULL THEN
            IF TG_OP <> 'INSERT' AND NOT is_inspected THEN
                PERFORM fencelock.require_inspection(fencelock.protected_root(TG_RELID), lock_name);
            END IF;
            CONTINUE;
        END IF;
        -- As in passed, the row's age tells this transaction from one with the same ID in a restored dump.
        IF NOT EXISTS (SELECT FROM fencelock.installation WHERE bypass = pg_current_xact_id() AND age(xmin) <= 0) THEN
            RAISE SQLSTATE 'FENCE' USING MESSAGE = format('fencelock: %s of %s is refused: %s%s', TG_OP, TG_TABLE_NAME,
                coalesce('it needs the lock ' || lock_name, 'a row whose ' || lock_column || ' is NULL has no lock'),
                CASE TG_OP WHEN 'DELETE' THEN '; see --free-deletes' END),
                HINT = 'Write in a transaction that has passed the fence. A migration can begin with SELECT fencelock.bypass().';
        END IF;
        -- The lock's holder may be between two transactions. If it has committed a pass, this retires its token.
        -- If it has rolled its passes back, the new xact spoils their receipts.
        UPDATE fencelock.fence SET predecessor = 'bypass', xact = pg_current_xact_id() WHERE guard = lock_name;
    END LOOP;
    RETURN NULL;
END $$;

-- record_truncation runs after TRUNCATE of a protected table or partition; see storage. It waits for nobody.
CREATE OR REPLACE FUNCTION fencelock.record_truncation() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    root CONSTANT oid := fencelock.protected_root(TG_RELID);
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN -- an older snapshot could fail on a row that is gone
        DELETE FROM fencelock.truncated WHERE target = TG_RELID;
    END IF;
    INSERT INTO fencelock.truncated VALUES (TG_RELID, pg_current_xact_id()) ON CONFLICT DO NOTHING;

    -- If this transaction has passed fences, its rows are now missing, as if it had deleted them.
    IF current_setting('fencelock_call.row_' || root, true) <> '' THEN
        PERFORM set_config('fencelock_call.row_' || root, 'missing', true);
        UPDATE fencelock.fence AS fence SET missing = missing || root FROM fencelock.protections() AS p, fencelock.installation
        WHERE p.target = root AND p.is_protected AND starts_with(guard, (p.entry).prefix)
            AND CASE WHEN xact = pg_current_xact_id() AND age(fence.xmin) <= 0
                THEN fencelock.is_missing_for_owner(secret, root, substr(guard, length((p.entry).prefix) + 1)) IS NOT FALSE END;
    END IF;
    RETURN NULL;
END $$;

-- protect gives a table three triggers that run guard_row, in place of those that it had, and one for TRUNCATE. Writes that need no
-- lock skip guard_row, except for inserts and deletes in a bypass, which has to mark their fences.
CREATE OR REPLACE FUNCTION fencelock.protect(target regclass, prefix text, lock_column text, only_columns text[],
    free_deletes boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    arguments CONSTANT text[] := ARRAY[prefix, lock_column] || only_columns;
    missing CONSTANT name := fencelock.missing_column(target, array_remove(arguments[2:], '')::name[]);
    stored_arguments CONSTANT bytea := (
        SELECT string_agg(convert_to(argument, getdatabaseencoding()) || decode('00', 'hex'), '') FROM unnest(arguments) AS argument);
    in_bypass CONSTANT text := 'current_setting(''fencelock_call.bypass'', true) = ''on''';
    changes_protected CONSTANT text := format(
        '%1$s IS NULL OR record_image_ne(jsonb_populate_record(OLD, %1$s), jsonb_populate_record(NEW, %1$s))',
        format('fencelock.free_columns(%L, %L)', target, array_remove(arguments[2:], '')));
    event text;
    condition text;
    part regclass;
BEGIN
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = target AND attname = missing AND attgenerated = 'v') THEN
        RAISE feature_not_supported USING MESSAGE = format('fencelock: triggers cannot see the virtual column %s of %s. '
            'Make it STORED, or name the columns that it is computed from.', missing, target);
    ELSIF missing IS NOT NULL THEN
        RAISE undefined_column USING MESSAGE = format('fencelock: %s has no column %s', target, missing);
    END IF;
    IF EXISTS (SELECT FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE inhparent = target AND NOT relispartition) THEN
        RAISE feature_not_supported USING MESSAGE =
            format('fencelock: %s cannot be protected: other tables inherit from it, and their rows do not run its triggers', target);
    END IF;

    FOR event, condition IN VALUES
        ('insert', format('NOT fencelock.is_key(%L, %L) OR %s', target, lock_column, in_bypass)), -- a new key overwrites nothing
        ('update', CASE WHEN only_columns <> '{}' THEN changes_protected END),
        ('delete', CASE WHEN free_deletes THEN in_bypass END)
    LOOP
        -- Creating a trigger waits for every open transaction that has written to the table, so it is done only for a change.
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgname = 'fencelock_' || event
            AND tgenabled IN ('O', 'A') AND tgargs = stored_arguments AND (tgqual IS NULL) = (condition IS NULL));
        EXECUTE format('CREATE OR REPLACE TRIGGER %I AFTER %s ON %s FOR EACH ROW %s EXECUTE FUNCTION fencelock.guard_row(%s)',
            'fencelock_' || event, event, target, 'WHEN (' || condition || ')',
            (SELECT string_agg(quote_literal(argument), ', ') FROM unnest(arguments) AS argument));
    END LOOP;

    FOR part IN -- partitions inherit only row triggers
        SELECT oid FROM pg_class WHERE oid = ANY (target::oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(target))) AND relkind <> 'f'
            AND NOT EXISTS (
                SELECT FROM pg_trigger WHERE tgrelid = pg_class.oid AND tgname = 'fencelock_truncate' AND tgenabled IN ('O', 'A'))
    LOOP
        EXECUTE format('CREATE OR REPLACE TRIGGER fencelock_truncate AFTER TRUNCATE ON %s '
            'EXECUTE FUNCTION fencelock.record_truncation(%s)', part, quote_literal(pg_relation_filenode(part)));
        IF pg_has_role((SELECT relowner FROM pg_class WHERE oid = part), 'USAGE') THEN -- loaders set session_replication_role
            EXECUTE format('ALTER TABLE ONLY %s ENABLE ALWAYS TRIGGER fencelock_truncate', part);
        END IF;
    END LOOP;
    PERFORM fencelock.track(target, NULL);
END $$;

-- track_row keeps a fence's list of missing rows current, and refuses to overwrite a row that has appeared; see is_missing.
-- Its arguments are the first two of guard_row, and it observes the same rules.
CREATE OR REPLACE FUNCTION fencelock.track_row() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET enable_seqscan = off AS $$
DECLARE
    own_xact CONSTANT bigint := pg_current_xact_id()::text;
    tracked CONSTANT oid := fencelock.protected_root(TG_RELID);
    old_lock text;
    new_lock text;
BEGIN
    IF tracked IS NULL OR NOT fencelock.is_key(TG_RELID, TG_ARGV[1]) THEN
        RETURN NULL;
    END IF;
    EXECUTE format('SELECT CASE WHEN ($1).%1$I IS NOT NULL THEN concat($3, ($1).%1$I) END, '
        'CASE WHEN ($2).%1$I IS NOT NULL THEN concat($3, ($2).%1$I) END', TG_ARGV[1])
    INTO old_lock, new_lock USING OLD, NEW, TG_ARGV[0];

    IF TG_OP <> 'INSERT' AND fencelock.passed(old_lock) IS NOT NULL THEN
        IF current_setting('fencelock_call.row_' || tracked || '_unread', true) = 'on' THEN
            RAISE SQLSTATE 'FL007' USING MESSAGE = format('fencelock FL007: the role that has passed the fence may not read the key of '
                '%1$s, so it could overwrite an insert. Grant it SELECT (%2$I) on that table and USAGE on the schema, or protect '
                'the table with --free-inserts.', tracked::regclass, TG_ARGV[1]);
        ELSIF EXISTS (SELECT FROM fencelock.fence WHERE guard = old_lock AND tracked = ANY (missing)) THEN
            -- Another trigger can change the holder's own new row before this one has run for its insert. That row's writer is
            -- still in progress. The sum extends its ID to 64 bits.
            IF pg_xact_status((own_xact + (OLD.xmin::text::bigint - own_xact)::bit(32)::int)::text::xid8)
                IS DISTINCT FROM 'in progress' THEN
                RAISE SQLSTATE 'FL006' USING MESSAGE = concat('fencelock FL006: the row of lock ', quote_literal(old_lock),
                    ' has been inserted into ', tracked::regclass, ' since this holder passed the fence. ',
                    'Take the lock again, and read afresh.');
            END IF;
        ELSIF old_lock IS DISTINCT FROM new_lock THEN
            UPDATE fencelock.fence SET missing = missing || tracked WHERE guard = old_lock;
        END IF;
    END IF;

    IF TG_OP = 'DELETE' OR old_lock = new_lock THEN
        RETURN NULL;
    ELSIF fencelock.passed(new_lock) IS NOT NULL THEN
        UPDATE fencelock.fence SET missing = array_remove(missing, tracked) WHERE guard = new_lock;
    ELSIF TG_OP = 'INSERT' AND fencelock.is_hidden(tracked) THEN
        -- No pass can look into this table. So the insert waits for the holder's transaction, and retires its token.
        -- A lock that had no row at the fence gets none, but its first pass waits for this transaction.
        -- A token that has only been announced stays valid, and loses just the receipts of passes that were rolled back.
        INSERT INTO fencelock.fence AS fence VALUES (new_lock, 1, '0', 'bypass', 0)
        ON CONFLICT (guard) DO UPDATE SET xact = '0', predecessor = CASE WHEN fence.missing IS NULL AND fence.predecessor <> 'bypass'
            THEN fence.predecessor || '.missing.' || own_xact ELSE 'bypass' END;
        DELETE FROM fencelock.fence WHERE guard = new_lock AND passes = 0;
    END IF;
    RETURN NULL;
END $$;

-- record_protection makes the list of protected tables agree with the triggers of one table, and returns that table's entry.
-- With NULL, it does so for all, and forgets those that have been dropped or unprotected.
CREATE OR REPLACE FUNCTION fencelock.record_protection(changed regclass, inserts_are_free boolean DEFAULT NULL)
RETURNS fencelock.protected LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    earlier fencelock.protected;
    entry fencelock.protected;
BEGIN
    IF changed IS NULL THEN
        PERFORM fencelock.record_protection(tgrelid) FROM pg_trigger
        WHERE tgfoid = 'fencelock.guard_row'::regproc AND tgname = 'fencelock_update' AND tgparentid = 0;
        -- An entry stays while a copy without triggers has its name.
        DELETE FROM fencelock.protected AS p
        WHERE p NOT IN (SELECT q.entry FROM fencelock.protections() AS q WHERE q.is_protected OR q.target <> (q.entry).target);
        DELETE FROM fencelock.truncated WHERE NOT EXISTS (SELECT FROM pg_class WHERE oid = target);
        RETURN NULL;
    END IF;

    -- The table's entry is the one with its name. After a rename, it is one with its OID and a name that no table has.
    SELECT p.* INTO earlier FROM fencelock.protected AS p
        LEFT JOIN pg_class ON relname = table_name AND relnamespace = to_regnamespace(quote_ident(schema_name))
            AND relkind IN ('r', 'p', 'f')
    WHERE (target = changed OR table_name = (SELECT relname FROM pg_class WHERE oid = changed)) AND coalesce(oid, target) = changed
    ORDER BY oid NULLS LAST;

    -- A table that has the triggers of track but no entry has come from a dump.
    SELECT tgrelid, nspname, relname, convert_from(decode(arguments[1], 'hex'), getdatabaseencoding()),
        convert_from(decode(arguments[2], 'hex'), getdatabaseencoding()),
        coalesce(inserts_are_free, earlier.free_inserts AND NOT is_tracked, false),
        coalesce(earlier.replaced OR earlier.target <> changed,
            (SELECT bool_or(replaced) FROM fencelock.protected WHERE target = changed), is_tracked)
    INTO entry
    FROM pg_trigger JOIN pg_class ON pg_class.oid = tgrelid JOIN pg_namespace ON pg_namespace.oid = relnamespace,
        regexp_match(encode(tgargs, 'hex'), '^((?:(?!00)..)*)00((?:(?!00)..)*)00') AS arguments, -- each ends with a zero byte
        (SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = changed AND tgname = 'fencelock_row_created')) AS state (is_tracked)
    WHERE tgrelid = changed AND tgname = 'fencelock_update' AND relpersistence <> 't';

    IF entry IS DISTINCT FROM earlier THEN
        DELETE FROM fencelock.protected WHERE (schema_name, table_name) = (earlier.schema_name, earlier.table_name);
        INSERT INTO fencelock.protected SELECT entry.* WHERE entry.target IS NOT NULL ON CONFLICT DO NOTHING;
    END IF;
    IF earlier.target <> changed AND fencelock.protected_root(earlier.target) = earlier.target THEN -- it has been renamed to make room
        PERFORM fencelock.record_protection(earlier.target);
    END IF;
    RETURN entry;
END $$;

-- track records a protected table, and gives it the two triggers that run track_row, unless its inserts are free. NULL leaves that
-- choice as it was.
--
-- The triggers are skipped unless the transaction has passed the fence of a row that this table lacks, or deletes a row after a pass.
CREATE OR REPLACE FUNCTION fencelock.track(target regclass, free_inserts boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    entry CONSTANT fencelock.protected := fencelock.record_protection(target, free_inserts);
    stored_arguments CONSTANT bytea := convert_to(entry.prefix, getdatabaseencoding()) || decode('00', 'hex')
        || convert_to(entry.lock_column, getdatabaseencoding()) || decode('00', 'hex');
    setting CONSTANT text := format('''fencelock_call.row_'' || %L::regclass::oid::text', target); -- a restore changes the OID
    trigger_name text;
    events text;
    condition text;
    is_current boolean;
BEGIN
    FOR trigger_name, events, condition IN VALUES
        ('fencelock_row_created', 'INSERT OR UPDATE',
            format('current_setting(%s, true) = ''missing'' OR fencelock.is_hidden(%L)', setting, target)),
        -- The condition changes the setting, because the same statement may insert the row again before any trigger has run.
        ('fencelock_row_deleted', 'DELETE',
            format('CASE WHEN current_setting(%1$s, true) <> '''' THEN set_config(%1$s, ''missing'', true) <> '''' END', setting))
    LOOP
        SELECT tgenabled IN ('O', 'A') AND tgargs = stored_arguments INTO is_current
        FROM pg_trigger WHERE tgrelid = target AND tgname = trigger_name;
        IF entry IS NULL OR entry.free_inserts OR entry.lock_column = '' THEN
            IF FOUND THEN
                EXECUTE format('DROP TRIGGER %I ON %s', trigger_name, target);
            END IF;
        ELSIF is_current IS NOT TRUE THEN
            EXECUTE format('CREATE OR REPLACE TRIGGER %I AFTER %s ON %s FOR EACH ROW WHEN (%s) '
                'EXECUTE FUNCTION fencelock.track_row(%L, %L)', trigger_name, events, target, condition, entry.prefix, entry.lock_column);
        END IF;
    END LOOP;
END $$;

-- prune raises the floor of the locks whose names begin with a prefix. Then it deletes their rows that are
-- below the floor and not in use, and returns how many these were.
CREATE OR REPLACE FUNCTION fencelock.prune(name_prefix text, oldest_live_token bigint) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
DECLARE
    deleted bigint;
BEGIN
    LOCK fencelock.fence IN ROW EXCLUSIVE MODE; -- in the same order as bypass, so that the two cannot deadlock
    UPDATE fencelock.installation SET prunes = prunes + 1;
    INSERT INTO fencelock.floor AS floor VALUES (name_prefix, oldest_live_token)
    ON CONFLICT (prefix) DO UPDATE SET token = excluded.token WHERE floor.token < excluded.token;
    DELETE FROM fencelock.fence WHERE guard IN (
        SELECT guard FROM fencelock.fence WHERE starts_with(guard, name_prefix) AND token < oldest_live_token FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS deleted = ROW_COUNT;
    RETURN deleted;
END $$;

-- Whoever can call advance can shut out every holder with a made-up token. So only the owner, the roles that are named here
-- and those that an earlier installation has named get any rights, whatever the database's default privileges say.
DO $$
DECLARE
    schema_name CONSTANT name := 'fencelock';
    named CONSTANT regrole[] := '{}';
    named_for_bypass CONSTANT regrole[] := '{}';
    tables CONSTANT regclass[] := ARRAY['fencelock.installation', 'fencelock.fence', 'fencelock.floor', 'fencelock.holder',
        'fencelock.protected', 'fencelock.truncated'];
    for_holders CONSTANT regproc[] := ARRAY['fencelock.advance', 'fencelock.advance_all', 'fencelock.check', 'fencelock.passed',
        'fencelock.digest', 'fencelock.evict', 'fencelock.terminate_as_login', 'fencelock.is_holder', 'fencelock.next_token',
        'fencelock.advance_bounded', 'fencelock.protect', 'fencelock.guard_row', 'fencelock.missing_column',
        'fencelock.track', 'fencelock.track_row', 'fencelock.record_protection', 'fencelock.announce', 'fencelock.protections',
        'fencelock.is_missing', 'fencelock.is_missing_for_owner', 'fencelock.lock_table', 'fencelock.lock_table_for_owner',
        'fencelock.lock_partitions', 'fencelock.storage', 'fencelock.record_truncation'];
    for_owner CONSTANT regproc[] := ARRAY['fencelock.prune', 'fencelock.bypass', 'fencelock.refuse_autocommit',
        'fencelock.refuse_strangers', 'fencelock.keep_installed', 'fencelock.inspect_tables', 'fencelock.require_inspection',
        'fencelock.protected_root', 'fencelock.accept_own_parts'];
    for_all CONSTANT regproc[] := ARRAY['fencelock.is_key', 'fencelock.is_hidden', 'fencelock.free_columns'];
    fence_owner CONSTANT regrole := (SELECT relowner FROM pg_class WHERE oid = 'fencelock.fence'::regclass);
    added text;
    privilege record;
    holder regrole;
    bypasses boolean;
BEGIN
    INSERT INTO fencelock.installation VALUES (1, 2) ON CONFLICT DO NOTHING;
    UPDATE fencelock.installation SET version = 2 WHERE version < 2;

    -- What an upgrade adds belongs to the fence's owner, even if an administrator has run it.
    FOR added IN
        SELECT 'TABLE ' || oid::regclass FROM pg_class WHERE oid = ANY (tables) AND relowner <> fence_owner
        UNION ALL
        SELECT 'ROUTINE ' || oid::regprocedure FROM pg_proc
        WHERE oid = ANY (for_holders || for_owner || for_all) AND proowner <> fence_owner
    LOOP
        EXECUTE format('ALTER %s OWNER TO %s', added, fence_owner);
    END LOOP;
    PERFORM fencelock.record_protection(NULL);

    -- A role is forgotten once it has been dropped, or has lost the right to call advance. The same goes for bypass.
    DELETE FROM fencelock.holder
    WHERE has_function_privilege(to_regrole(quote_ident(role_name)), 'fencelock.advance'::regproc, 'EXECUTE') IS NOT TRUE;
    INSERT INTO fencelock.holder SELECT rolname FROM pg_roles WHERE oid = ANY (named) ON CONFLICT DO NOTHING;
    UPDATE fencelock.holder SET may_bypass = false
    WHERE may_bypass AND NOT has_function_privilege(role_name, 'fencelock.bypass'::regproc, 'EXECUTE');
    UPDATE fencelock.holder SET may_bypass = true WHERE NOT may_bypass AND to_regrole(quote_ident(role_name)) = ANY (named_for_bypass);

    FOR privilege IN
        SELECT 'TABLE ' || oid::regclass AS object, grantee FROM pg_class, aclexplode(relacl)
        WHERE oid = ANY (tables) AND grantee <> relowner
        UNION
        SELECT 'ROUTINE ' || oid::regprocedure, grantee FROM pg_proc, aclexplode(coalesce(proacl, acldefault('f', proowner)))
        WHERE oid = ANY (for_holders || for_owner) AND grantee <> proowner
    LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', privilege.object,
            CASE privilege.grantee WHEN 0 THEN 'PUBLIC' ELSE privilege.grantee::regrole::text END);
    END LOOP;

    -- A trigger's condition runs with the rights of the writer, who need not be a holder.
    -- None of these functions tells a stranger more than the public catalog does.
    EXECUTE format('GRANT EXECUTE ON ROUTINE %s TO PUBLIC', array_to_string(for_all, ', '));

    FOR holder, bypasses IN SELECT quote_ident(role_name), may_bypass FROM fencelock.holder LOOP
        IF NOT has_schema_privilege(holder, schema_name, 'USAGE') THEN
            EXECUTE format('GRANT USAGE ON SCHEMA %I TO %s', schema_name, holder);
        END IF;
        EXECUTE format('GRANT SELECT, INSERT, UPDATE ON fencelock.fence TO %s', holder);
        EXECUTE format('GRANT SELECT, INSERT ON fencelock.installation TO %s', holder);
        EXECUTE format('GRANT SELECT ON fencelock.floor, fencelock.holder, fencelock.protected, fencelock.truncated TO %s', holder);
        EXECUTE format('GRANT EXECUTE ON ROUTINE %s TO %s', array_to_string(for_holders, ', '), holder);
        IF bypasses THEN
            EXECUTE format('GRANT UPDATE (bypass) ON fencelock.installation TO %s', holder);
            EXECUTE format('GRANT EXECUTE ON FUNCTION fencelock.bypass TO %s', holder);
        END IF;
    END LOOP;
END $$;
