-- The fence of fencelock, version 2. Running this again is safe, and upgrades an earlier version.
-- This table has one row. Without it, the fence refuses everybody.
CREATE TABLE IF NOT EXISTS fencelock_installation (
    id INTEGER PRIMARY KEY CHECK (id = 1),
    version INTEGER NOT NULL
        CONSTRAINT "fencelock FL007: a newer version of the fence is installed. Upgrade this program." CHECK (version > 0),
    issuer TEXT NOT NULL -- how this database's receipts begin
);

-- This violates a constraint if a newer version is installed.
INSERT INTO fencelock_installation VALUES (1, 2, 'receipt:' || lower(hex(randomblob(8))) || ':')
ON CONFLICT (id) DO UPDATE SET version = CASE WHEN version > excluded.version THEN 0 ELSE excluded.version END;

-- One row for each lock.
CREATE TABLE IF NOT EXISTS fencelock_fence (
    guard TEXT NOT NULL PRIMARY KEY CHECK (typeof(guard) = 'text'),
    token INTEGER NOT NULL CHECK (typeof(token) = 'integer' AND token > 0), -- the highest that was admitted
    passes INTEGER NOT NULL,
    stem TEXT NOT NULL,      -- identifies the last pass with a lower token; followed by passes, it is the receipt
    entered INTEGER NOT NULL -- the writer has entered a block, and not yet called fencelock_leave
) WITHOUT ROWID;

-- A lock that has no row refuses tokens below the floor of any prefix of its name.
CREATE TABLE IF NOT EXISTS fencelock_floor (
    prefix TEXT NOT NULL PRIMARY KEY,
    token INTEGER NOT NULL CHECK (typeof(token) = 'integer' AND token > 0)
) WITHOUT ROWID;

-- One row for each protected table. Its triggers cannot ask for its primary key, because PRAGMA trusted_schema = off, as in
-- the sqlite3 shell, forbids pragmas there.
CREATE TABLE IF NOT EXISTS fencelock_protected (
    name TEXT NOT NULL PRIMARY KEY COLLATE NOCASE,
    by_key INTEGER NOT NULL -- the lock's name comes from the whole primary key, so inserts need no lock
) WITHOUT ROWID;

-- How many rows have been inserted without their locks. A count for each lock would grow with the protected tables,
-- so locks whose names have the same last two characters share one.
CREATE TABLE IF NOT EXISTS fencelock_inserted (
    ending TEXT NOT NULL PRIMARY KEY,
    inserts INTEGER NOT NULL
) WITHOUT ROWID;

-- These three triggers let a dump of the data be loaded where the fence has been installed, and has rows of its own.
CREATE TRIGGER IF NOT EXISTS fencelock_keep_installed BEFORE INSERT ON fencelock_installation
BEGIN
    SELECT RAISE(IGNORE) FROM fencelock_installation WHERE version = NEW.version;
END;

CREATE TRIGGER IF NOT EXISTS fencelock_keep_protected BEFORE INSERT ON fencelock_protected
BEGIN
    SELECT RAISE(IGNORE) FROM fencelock_protected WHERE name = NEW.name;
END;

CREATE TRIGGER IF NOT EXISTS fencelock_add_inserted BEFORE INSERT ON fencelock_inserted
BEGIN
    UPDATE fencelock_inserted SET inserts = inserts + NEW.inserts WHERE ending = NEW.ending;
    SELECT RAISE(IGNORE) FROM fencelock_inserted WHERE ending = NEW.ending;
END;

-- An insert into this table adds no row, and fails unless recursive_triggers is on. Protected tables need that setting,
-- because REPLACE otherwise deletes rows without running their triggers.
CREATE TABLE IF NOT EXISTS fencelock_probe (depth INTEGER NOT NULL PRIMARY KEY) WITHOUT ROWID;

-- This drops each new row. It can drop the one that it has inserted itself only if triggers are recursive.
CREATE TRIGGER IF NOT EXISTS fencelock_probe_recurse BEFORE INSERT ON fencelock_probe
BEGIN
    INSERT INTO fencelock_probe SELECT 1 WHERE NEW.depth = 0;
    SELECT RAISE(IGNORE);
END;

CREATE TRIGGER IF NOT EXISTS fencelock_probe_refuse AFTER INSERT ON fencelock_probe
BEGIN
    SELECT RAISE(ABORT, 'fencelock: this write is refused: a protected table needs PRAGMA recursive_triggers = on');
END;

-- An insert without the lock retires the token at the lock's fence, because its holder may have seen that the row was missing.
-- Every pass begins as an insert, so it runs this trigger even if the lock has a row.
CREATE TRIGGER IF NOT EXISTS fencelock_refuse_retired BEFORE INSERT ON fencelock_fence
BEGIN
    SELECT RAISE(ABORT, 'fencelock FL006: a row of this lock was inserted without it. Take the lock again, and read afresh.')
    FROM fencelock_fence WHERE guard = NEW.guard AND token = NEW.token AND stem = 'retired';
END;

-- SQLite has no procedures. An insert into one of these views stands for a call. Dropping a view drops its trigger.
DROP VIEW IF EXISTS fencelock_pass;

CREATE VIEW fencelock_pass (lock_name, lock_token, receipts, entering) AS SELECT NULL, NULL, NULL, NULL WHERE 0;

-- fencelock_pass raises the fence or refuses the token. It takes the write lock of the database. With entering, it opens
-- protected tables until fencelock_leave. It leaves a receipt in the lock's row. A rollback undoes the pass, so a holder
-- shows its earlier receipts when it comes again, and is refused if somebody else has passed in the meantime,
-- or if a pass that it has seen commit is gone.
CREATE TRIGGER fencelock_pass INSTEAD OF INSERT ON fencelock_pass
BEGIN
    SELECT RAISE(ABORT,
        'fencelock FL004: want a token > 0 and a name of 1-255 bytes, with no #, control character or part "", ., .., @, @seal or @broken')
    WHERE (CAST(NEW.lock_token AS INTEGER) > 0 AND CAST(NEW.lock_token AS INTEGER) || '' = NEW.lock_token || ''
        AND typeof(NEW.lock_name) = 'text' AND length(CAST(NEW.lock_name AS BLOB)) <= 255
        AND NEW.lock_name NOT GLOB '*[#' || char(1) || '-' || char(31, 127) || ']*'
        AND '/' || NEW.lock_name || '/' NOT GLOB '*//*'
        AND '/' || NEW.lock_name || '/' NOT GLOB '*/[@.]/*'
        AND '/' || NEW.lock_name || '/' NOT GLOB '*/../*'
        AND '/' || NEW.lock_name || '/' NOT GLOB '*/@seal/*'
        AND '/' || NEW.lock_name || '/' NOT GLOB '*/@broken/*'
        AND NEW.receipts IS NOT NULL AND NEW.entering IN (0, 1)) IS NOT TRUE;

    SELECT RAISE(ABORT, 'fencelock FL007: the fence cannot see its own rows. Install its newest version.')
    WHERE NOT EXISTS (SELECT 1 FROM fencelock_installation WHERE version <= 2);

    -- Each protected table has a trigger on the table of fences that notices if its own are gone. A dump of tables has neither kind.
    SELECT RAISE(ABORT, 'fencelock FL007: a table in fencelock_protected has lost its triggers. Run fencelock sql sqlite --protect again.')
    WHERE CASE WHEN (SELECT count(*) FROM fencelock_protected) >
        (SELECT count(*) FROM sqlite_master WHERE tbl_name = 'fencelock_fence' AND name GLOB 'fencelock_*_watch')
    THEN EXISTS (SELECT 1 FROM fencelock_protected WHERE name IN (SELECT name FROM sqlite_master WHERE type = 'table')
        AND name NOT IN (SELECT tbl_name FROM sqlite_master WHERE type = 'trigger' AND name GLOB 'fencelock_*')) END;

    SELECT RAISE(ABORT, 'fencelock FL001: the token is stale. Take the lock again. If every holder is refused, see docs/guides/sql.md.')
    FROM fencelock_fence WHERE guard = NEW.lock_name AND token > CAST(NEW.lock_token AS INTEGER);

    SELECT RAISE(ABORT,
        'fencelock FL002: the token is below the floor. Take the lock again. If every holder is refused, see docs/guides/sql.md.')
    FROM fencelock_floor
    WHERE substr(NEW.lock_name, 1, length(prefix)) = prefix AND token > CAST(NEW.lock_token AS INTEGER)
        AND NOT EXISTS (SELECT 1 FROM fencelock_fence WHERE guard = NEW.lock_name);

    -- If the row is new, whoever has passed before has been pruned, which has changed the floor.
    -- An insert without the lock has had no token to retire, so it has been counted.
    INSERT INTO fencelock_fence
    SELECT NEW.lock_name, NEW.lock_token, 1, issuer || 'floor.' ||
        (SELECT coalesce(max(token), 0) FROM fencelock_floor WHERE substr(NEW.lock_name, 1, length(prefix)) = prefix) ||
        coalesce((SELECT '.' || inserts FROM fencelock_inserted WHERE ending = substr(NEW.lock_name, -2)), '') || ':',
        NEW.entering
    FROM fencelock_installation WHERE TRUE
    ON CONFLICT (guard) DO UPDATE SET token = excluded.token, passes = passes + 1,
        entered = excluded.entered OR (entered AND token = excluded.token),
        stem = CASE WHEN token < excluded.token THEN (SELECT issuer FROM fencelock_installation) || token || '.' || passes || ':'
            ELSE stem END;

    -- After a committed pass, the stem stays as it is, and every later pass has a higher number. CAST stops at a space.
    SELECT RAISE(ABORT, 'fencelock FL008: a committed transaction of this holder is gone. Take the lock again, and check the data.')
    FROM fencelock_fence, fencelock_installation
    WHERE guard = NEW.lock_name AND instr(NEW.receipts, 'committed-' || issuer) AND (passes > CAST(
        substr(NEW.receipts, nullif(instr(NEW.receipts, 'committed-' || stem), 0) + length('committed-' || stem)) AS INTEGER)) IS NOT TRUE;

    SELECT RAISE(ABORT, 'fencelock FL006: another holder may have written since a rollback. Take the lock again, and read afresh.')
    FROM fencelock_fence, fencelock_installation
    WHERE guard = NEW.lock_name AND instr(replace(NEW.receipts, stem, ''), issuer);
END;

DROP VIEW IF EXISTS fencelock_advance;

CREATE VIEW fencelock_advance (lock_name, lock_token) AS SELECT NULL, NULL WHERE 0;

-- fencelock_advance is fencelock_pass for a holder's only transaction.
CREATE TRIGGER fencelock_advance INSTEAD OF INSERT ON fencelock_advance
BEGIN
    INSERT INTO fencelock_pass VALUES (NEW.lock_name, NEW.lock_token, '', 0);
END;

DROP VIEW IF EXISTS fencelock_leave;

CREATE VIEW fencelock_leave (lock_name, lock_token) AS SELECT NULL, NULL WHERE 0;

-- fencelock_leave comes before the commit. It fails if the pass that entered was rolled back, or somebody else has passed since.
CREATE TRIGGER fencelock_leave INSTEAD OF INSERT ON fencelock_leave
BEGIN
    SELECT RAISE(ABORT, 'fencelock FL003: the transaction that passed the fence has ended. Roll back and restart the transaction.')
    WHERE NOT EXISTS (SELECT 1 FROM fencelock_fence WHERE guard = NEW.lock_name AND token = CAST(NEW.lock_token AS INTEGER) AND entered);
    UPDATE fencelock_fence SET entered = 0 WHERE guard = NEW.lock_name;
END;

DROP VIEW IF EXISTS fencelock_prune;

CREATE VIEW fencelock_prune (name_prefix, oldest_live_token) AS SELECT NULL, NULL WHERE 0;

-- fencelock_prune raises the floor of the locks whose names begin with a prefix, and then deletes their rows that are below it.
CREATE TRIGGER fencelock_prune INSTEAD OF INSERT ON fencelock_prune
BEGIN
    INSERT INTO fencelock_floor VALUES (NEW.name_prefix, NEW.oldest_live_token)
    ON CONFLICT (prefix) DO UPDATE SET token = max(token, excluded.token);
    DELETE FROM fencelock_fence
    WHERE substr(guard, 1, length(NEW.name_prefix)) = NEW.name_prefix
        AND token < (SELECT token FROM fencelock_floor WHERE prefix = NEW.name_prefix);
END;
