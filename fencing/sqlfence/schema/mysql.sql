-- The fence of fencelock, version 2. Running this again is safe, and upgrades an earlier version.
-- Every statement commits, so the order matters: holders keep passing, and any of the statements may turn out to be the last.
--
-- This table has one row. Without it, the fence refuses everybody.
CREATE TABLE IF NOT EXISTS fencelock_installation (
    id INT NOT NULL PRIMARY KEY,
    version INT NOT NULL,
    nonce VARBINARY(36) NOT NULL, -- tells this database's receipts from those of others
    CHECK (id = 1),
    CONSTRAINT `fencelock FL007: a newer version of the fence is installed` CHECK (version > 0)
) ENGINE = InnoDB;

-- This violates a constraint if a newer version is installed. The version becomes 2 when the installation is complete.
INSERT INTO fencelock_installation VALUES (1, 1, UUID())
ON DUPLICATE KEY UPDATE version = IF(version > 2, 0, version);

-- One row for each lock. Names are bytes, because text would compare "a", "A" and "a " as equal.
CREATE TABLE IF NOT EXISTS fencelock_fence (
    guard VARBINARY(255) NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL CHECK (token > 0),       -- the highest that was admitted
    writer BIGINT UNSIGNED NOT NULL DEFAULT 0,     -- the connection that passed last
    passes BIGINT UNSIGNED NOT NULL DEFAULT 0,     -- raised by every transaction in which the writer locks the row
    predecessor VARBINARY(48) NOT NULL DEFAULT '', -- identifies the last pass with a lower token
    raised BOOLEAN NOT NULL DEFAULT FALSE,         -- the last pass raised the token
    entered BOOLEAN NOT NULL DEFAULT FALSE,        -- the writer has entered a block, and not yet called fencelock_leave
    announced BIGINT UNSIGNED NOT NULL DEFAULT 0,  -- equals passes as long as the token has only been announced
    inserts BIGINT NOT NULL DEFAULT 0,             -- rows inserted without the lock since the last pass that could read
    missing INT NOT NULL DEFAULT 0                 -- protected tables that lack the lock's row; counted only for its first token
) ENGINE = InnoDB;

-- fencelock_evict ends the connection that a row names. Because of these two triggers, a user who writes to the table by hand
-- can only name its own.
CREATE TRIGGER IF NOT EXISTS fencelock_sign_insert BEFORE INSERT ON fencelock_fence FOR EACH ROW
SET NEW.writer = CONNECTION_ID();

CREATE TRIGGER IF NOT EXISTS fencelock_sign_update BEFORE UPDATE ON fencelock_fence FOR EACH ROW
SET NEW.writer = IF(NEW.guard = OLD.guard AND NEW.passes = OLD.passes, OLD.writer, CONNECTION_ID());

-- A lock that has no row refuses tokens below the floor of any prefix of its name.
CREATE TABLE IF NOT EXISTS fencelock_floor (
    prefix VARBINARY(255) NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL CHECK (token > 0)
) ENGINE = InnoDB;

-- One row for each protected table.
CREATE TABLE IF NOT EXISTS fencelock_protection (
    table_name VARBINARY(64) NOT NULL PRIMARY KEY,
    guard VARBINARY(255) NOT NULL,
    lock_column VARBINARY(64) NOT NULL, -- has the rest of the lock's name, or is '' if guard is the whole name
    is_key BOOLEAN NOT NULL,            -- that column is the primary key, so inserts need no lock
    free_inserts BOOLEAN NOT NULL       -- holders do not learn of those inserts
) ENGINE = InnoDB;

-- fencelock_upgrade adapts the tables of version 1. That version's triggers stay on a table until it is protected again, so what
-- they use stays too: the column digest, and the procedures fencelock_digest and fencelock_foresee.
CREATE OR REPLACE PROCEDURE fencelock_upgrade() SQL SECURITY INVOKER
BEGIN
    DECLARE own_timeout BIGINT DEFAULT @@lock_wait_timeout;
    DECLARE CONTINUE HANDLER FOR 1060 BEGIN END; -- another installation has just added the columns
    DECLARE EXIT HANDLER FOR SQLEXCEPTION
    BEGIN
        SET lock_wait_timeout = own_timeout;
        RESIGNAL;
    END;

    SET lock_wait_timeout = 5; -- holders queue behind these statements, and cannot evict the one that they are waiting for
    IF EXISTS (SELECT 1 FROM information_schema.columns
        WHERE table_schema = DATABASE() AND table_name = 'fencelock_protection' AND column_name = 'digest' AND column_default IS NULL) THEN
        ALTER TABLE fencelock_protection ALTER digest SET DEFAULT '';
    END IF;
    IF NOT EXISTS (SELECT 1 FROM information_schema.columns
        WHERE table_schema = DATABASE() AND table_name = 'fencelock_fence' AND column_name = 'missing') THEN
        ALTER TABLE fencelock_fence ADD announced BIGINT UNSIGNED NOT NULL DEFAULT 0,
            ADD inserts BIGINT NOT NULL DEFAULT 0, ADD missing INT NOT NULL DEFAULT 0;
    END IF;
    SET lock_wait_timeout = own_timeout;
END;

CALL fencelock_upgrade();

-- fencelock_need_transaction fails in autocommit mode, where a savepoint does not outlast its statement.
CREATE OR REPLACE PROCEDURE fencelock_need_transaction() SQL SECURITY INVOKER
BEGIN
    DECLARE EXIT HANDLER FOR 1305
        SIGNAL SQLSTATE 'FL003' SET MESSAGE_TEXT = 'fencelock FL003: no transaction is open, so nothing is fenced. Begin one first.';
    SAVEPOINT fencelock_probe;
    RELEASE SAVEPOINT fencelock_probe;
END;

-- fencelock_evict ends the session that holds a fence with a lower token. Only a transaction of its own can read
-- that session's uncommitted row, so the caller's must have ended. An uncommitted increment of passes proves that the
-- writer holds the row lock. Without that proof nobody is evicted.
CREATE OR REPLACE PROCEDURE fencelock_evict(lock_name VARBINARY(255), lock_token BIGINT, OUT evicted BOOLEAN) SQL SECURITY INVOKER
BEGIN
    DECLARE holder, uncommitted, committed BIGINT UNSIGNED;
    DECLARE CONTINUE HANDLER FOR NOT FOUND, 1094 BEGIN END; -- no such row, or the session has ended by itself
    DECLARE EXIT HANDLER FOR 1095
    BEGIN
        START TRANSACTION READ ONLY;
        SIGNAL SQLSTATE 'FL005' SET MESSAGE_TEXT =
            'fencelock FL005: an older holder of another user blocks the fence. Grant CONNECTION ADMIN (in MySQL, CONNECTION_ADMIN).';
    END;

    SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED;
    START TRANSACTION READ ONLY;
    SELECT writer, passes INTO holder, uncommitted FROM fencelock_fence WHERE guard = lock_name AND token < lock_token;
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    START TRANSACTION READ ONLY;
    SELECT passes INTO committed FROM fencelock_fence WHERE guard = lock_name;
    COMMIT;
    SET evicted = uncommitted > COALESCE(committed, 0);
    IF evicted THEN
        KILL holder;
    END IF;
END;

-- fencelock_is_key tells whether a column is the whole primary key of a table.
--
-- Here and below, a table's name has the catalog's character set, or a query would read all of the catalog. The detour through JSON
-- makes it take on the catalog's collation, as a literal would. That collation depends on lower_case_table_names.
CREATE OR REPLACE PROCEDURE fencelock_is_key(target VARCHAR(64) CHARACTER SET utf8mb3, key_column VARCHAR(64) CHARACTER SET utf8mb4,
    OUT result BOOLEAN)
SQL SECURITY INVOKER
BEGIN
    SELECT COUNT(*) = 1 AND CONVERT(MAX(column_name) USING utf8mb4) = key_column INTO result FROM information_schema.statistics
    WHERE table_schema = DATABASE() AND table_name = JSON_UNQUOTE(JSON_QUOTE(target)) AND index_name = 'PRIMARY';
END;

-- fencelock_inspect_table fails if a protected table has lost its triggers, or the primary key that they rely on.
-- With follows, it sets the target to the new name of a table that was renamed, and to NULL if it was dropped.
CREATE OR REPLACE PROCEDURE fencelock_inspect_table(INOUT target VARCHAR(64) CHARACTER SET utf8mb3,
    key_column VARCHAR(64) CHARACTER SET utf8mb4, was_key BOOLEAN, follows BOOLEAN, OUT is_version_1 BOOLEAN)
SQL SECURITY INVOKER
inspect: BEGIN
    DECLARE created BIGINT;
    DECLARE stamp VARBINARY(1024);
    DECLARE has_triggers, has_key, is_present BOOLEAN;
    DECLARE fault, message VARCHAR(128) CHARACTER SET utf8mb4;
    DECLARE EXIT HANDLER FOR 1684 -- MariaDB's catalog has skipped a table
        SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213, MESSAGE_TEXT =
            'fencelock 40001: a table is being altered. Roll back and restart the transaction.';

    -- MariaDB parses triggers to list them, which takes a millisecond. There, altering or renaming a table also renews its time
    -- of creation. So a connection remembers that time, once it is too old for a copy to get the same one.
    IF VERSION() LIKE '%MariaDB%' THEN
        SELECT UNIX_TIMESTAMP(MAX(create_time)) INTO created FROM information_schema.tables
        WHERE table_schema = DATABASE() AND table_name = JSON_UNQUOTE(JSON_QUOTE(target));
        SET stamp = CONCAT('`', DATABASE(), '`', target, '`', key_column, '`', was_key, created, ';');
        IF LOCATE(stamp, @fencelock_inspected) THEN
            LEAVE inspect;
        END IF;
    END IF;

    SELECT SUM(suffix IN ('preinsert', 'insert', 'preupdate', 'update')) >= 4, MAX(suffix = 'inserted') INTO has_triggers, is_version_1
    FROM (SELECT SUBSTRING_INDEX(trigger_name, '_', -1) AS suffix FROM information_schema.triggers
        WHERE event_object_schema = DATABASE() AND event_object_table = JSON_UNQUOTE(JSON_QUOTE(target))
            AND LEFT(trigger_name, 10) = 'fencelock_') AS own;
    IF has_triggers THEN
        IF was_key THEN
            CALL fencelock_is_key(target, key_column, has_key);
            SET fault = IF(has_key, NULL, 'has another primary key');
        END IF;
    ELSE
        SELECT COUNT(*) INTO is_present FROM information_schema.tables
        WHERE table_schema = DATABASE() AND table_name = JSON_UNQUOTE(JSON_QUOTE(target)) AND table_type <> 'VIEW';
        IF is_present THEN -- unless it was unprotected after the snapshot
            SELECT MAX('has lost its triggers') INTO fault FROM fencelock_protection
            WHERE table_name = CAST(target AS BINARY) LOCK IN SHARE MODE;
        ELSEIF follows THEN -- triggers keep their names, in which a long name of a table is a digest
            SELECT MAX(event_object_table) INTO target FROM information_schema.triggers WHERE trigger_schema = DATABASE()
                AND CAST(trigger_name AS BINARY) = CONCAT('fencelock_',
                    CAST(IF(LENGTH(target) > 46, LEFT(SHA2(target, 256), 16), target) AS BINARY), '_insert');
        END IF;
    END IF;

    IF fault IS NOT NULL THEN
        SET message = CONCAT('fencelock FL007: ', LEFT(target, 48), ' ', fault, '. Run --protect again, or --unprotect.');
        SIGNAL SQLSTATE 'FL007' SET MESSAGE_TEXT = message;
    ELSEIF has_triggers AND NOT is_version_1 AND created < UNIX_TIMESTAMP() - 1 THEN
        SET @fencelock_inspected = CONCAT(stamp, LEFT(COALESCE(@fencelock_inspected, ''), 4096));
    END IF;
END;

-- fencelock_inspect inspects the tables that a lock guards. With counting, it also counts those in which the lock's row is missing
-- from the caller's snapshot, and can be inserted without the lock. It runs as the user who installed it, because only those who may
-- drop triggers can see them.
CREATE OR REPLACE PROCEDURE fencelock_inspect(lock_name VARBINARY(255), counting BOOLEAN, OUT missing INT) SQL SECURITY DEFINER
BEGIN
    DECLARE target, key_column VARCHAR(64) CHARACTER SET utf8mb3;
    DECLARE key_text VARBINARY(255);
    DECLARE was_key, is_counted, is_version_1 BOOLEAN;
    DECLARE message VARCHAR(128) CHARACTER SET utf8mb4;
    DECLARE guarded CURSOR FOR
        SELECT table_name, lock_column, is_key, counting AND is_key AND NOT free_inserts, SUBSTRING(lock_name, LENGTH(guard) + 1)
        FROM fencelock_protection WHERE guard = IF(lock_column = '', lock_name, LEFT(lock_name, LENGTH(guard)));
    DECLARE EXIT HANDLER FOR NOT FOUND BEGIN END;

    SET missing = 0;
    OPEN guarded;
    LOOP
        FETCH guarded INTO target, key_column, was_key, is_counted, key_text;
        CALL fencelock_inspect_table(target, key_column, was_key, is_counted, is_version_1);
        IF is_counted AND target IS NOT NULL THEN
            BEGIN
                -- The table or the column has just gone, or the column's type has no such value.
                DECLARE EXIT HANDLER FOR 1054, 1146, 1267, 1300, 1525, 3854, 3988 BEGIN END;
                DECLARE CONTINUE HANDLER FOR SQLWARNING BEGIN END;
                SET @fencelock_query = CONCAT('SELECT COUNT(*) INTO @fencelock_found FROM (SELECT `', REPLACE(key_column, '`', '``'),
                    '` AS id FROM `', REPLACE(target, '`', '``'), '`) AS t WHERE id = _utf8mb4 x''', HEX(key_text),
                    ''' AND CAST(CONVERT(id USING utf8mb4) AS BINARY) = x''', HEX(key_text), '''');
                PREPARE fencelock_query FROM @fencelock_query;
                EXECUTE fencelock_query;
                DEALLOCATE PREPARE fencelock_query;
                IF @fencelock_found = 0 AND is_version_1 THEN -- those triggers would not keep the count up to date
                    SET message = CONCAT('fencelock FL007: ', LEFT(target, 64), ' has old triggers. Run --protect again.');
                    SIGNAL SQLSTATE 'FL007' SET MESSAGE_TEXT = message;
                END IF;
                SET missing = missing + (@fencelock_found = 0);
            END;
        END IF;
    END LOOP;
END;

-- fencelock_raise is the work of every pass. A pass that is announcing commits before its holder has read anything.
--
-- It also refuses a holder that may have missed an insert without the lock. Such an insert is counted in the lock's row, and that
-- count is a part of the next receipt. If the lock has no row, the insert leaves no trace here. So the lock's first pass counts its
-- missing rows in protected tables instead, and while rows are missing, each pass with this token counts again. An announcement
-- need not count: it creates the lock's row, and inserts until the token's next pass are no reason to refuse it.
CREATE OR REPLACE PROCEDURE fencelock_raise(lock_text TEXT CHARACTER SET utf8mb4, lock_token BIGINT,
    receipts BLOB, entering BOOLEAN, announcing BOOLEAN, OUT receipt VARBINARY(128))
SQL SECURITY INVOKER
BEGIN
    DECLARE evict_after INT DEFAULT 1; -- how many seconds an older holder may keep a newer one waiting
    DECLARE own_timeout BIGINT DEFAULT @@innodb_lock_wait_timeout;
    DECLARE lock_name BLOB DEFAULT CAST(lock_text AS BINARY);
    DECLARE highest, lowest, passed, inserted, lowest_in_snapshot, passed_in_snapshot, inserted_in_snapshot BIGINT;
    DECLARE earlier, earlier_in_snapshot, issuer VARBINARY(48);
    DECLARE missing_now, missing_before INT;
    DECLARE was_announced, is_new BOOLEAN;
    DECLARE stem, announcement VARBINARY(128);
    DECLARE committed, committed_announcement BIGINT;
    DECLARE evicted BOOLEAN;
    DECLARE message VARCHAR(128);

    CALL fencelock_need_transaction();
    BEGIN
        -- An error does not end a transaction here. So that a caller who ignores one cannot write, and holds no lock,
        -- the transaction is replaced by one that can only read.
        DECLARE EXIT HANDLER FOR SQLEXCEPTION
        BEGIN
            SET innodb_lock_wait_timeout = own_timeout;
            ROLLBACK;
            START TRANSACTION READ ONLY;
            RESIGNAL;
        END;
        DECLARE EXIT HANDLER FOR 1205, 1969 -- the wait has timed out, or max_statement_time of MariaDB has run out
        BEGIN
            SET innodb_lock_wait_timeout = own_timeout;
            ROLLBACK;
            CALL fencelock_evict(lock_name, lock_token, evicted);
            START TRANSACTION READ ONLY;
            SET message = CONCAT('fencelock 40001: the fence was busy, and ', IF(evicted, 'an older holder', 'nobody'),
                ' was evicted. Roll back and restart the transaction.');
            SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213, MESSAGE_TEXT = message;
        END;
        DECLARE EXIT HANDLER FOR 1020 -- a row has changed since the snapshot
        BEGIN
            SET innodb_lock_wait_timeout = own_timeout;
            ROLLBACK;
            START TRANSACTION READ ONLY;
            SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213, MESSAGE_TEXT =
                'fencelock 40001: a read before the fence hides what was written since. Roll back and restart the transaction.';
        END;
        DECLARE EXIT HANDLER FOR 1054, 1146 -- a restore has left out a part of the fence, or brought back an older table
        BEGIN
            SET innodb_lock_wait_timeout = own_timeout;
            ROLLBACK;
            START TRANSACTION READ ONLY;
            SIGNAL SQLSTATE 'FL007' SET MESSAGE_TEXT =
                'fencelock FL007: the fence is incomplete. Run the newest "fencelock sql mysql", with --protect for each protected table.';
        END;

        IF (lock_token > 0 AND LENGTH(lock_name) <= 255 AND receipts IS NOT NULL AND entering IS NOT NULL
            AND lock_text NOT REGEXP _utf8mb4'[#[:cntrl:]]|(^|/)(@|[.]|[.][.]){0,1}(/|$)'
            AND LOCATE('/@seal/', CONCAT('/', lock_name, '/')) = 0
            AND LOCATE('/@broken/', CONCAT('/', lock_name, '/')) = 0) IS NOT TRUE THEN
            SIGNAL SQLSTATE 'FL004' SET MESSAGE_TEXT =
                'fencelock FL004: want a token > 0 and a name of 1-255 bytes, with no #, control character or part "", ., .., @, @seal or @broken';
        END IF;

        SET innodb_lock_wait_timeout = evict_after;
        INSERT INTO fencelock_fence (guard, token) VALUES (lock_name, lock_token)
        ON DUPLICATE KEY UPDATE guard = guard; -- locks the row, and leaves it as it is
        SELECT token, passes, predecessor, inserts, missing, announced = passes
        INTO highest, passed, earlier, inserted, missing_before, was_announced FROM fencelock_fence WHERE guard = lock_name FOR UPDATE;
        IF highest > lock_token THEN
            SET message = CONCAT('fencelock FL001: token ', lock_token, ' is stale: the fence is at ', highest,
                '. If all fail, see docs/guides/sql.md.');
            SIGNAL SQLSTATE 'FL001' SET MESSAGE_TEXT = message;
        END IF;

        -- A locking read sees the latest commit, and a plain one sees the transaction's snapshot. If they differ, the caller
        -- has started the snapshot too early, and would not see the previous holder's writes either.
        SELECT MAX(passes), MAX(predecessor), MAX(inserts) INTO passed_in_snapshot, earlier_in_snapshot, inserted_in_snapshot
        FROM fencelock_fence WHERE guard = lock_name;
        IF passed = 0 THEN
            -- The row is new. The floor is read after the insert: if the row was pruned, the floor was raised by then.
            SELECT COALESCE(MAX(token), 0) INTO lowest FROM fencelock_floor
            WHERE LEFT(lock_name, LENGTH(prefix)) = prefix LOCK IN SHARE MODE;
            SELECT COALESCE(MAX(token), 0) INTO lowest_in_snapshot FROM fencelock_floor WHERE LEFT(lock_name, LENGTH(prefix)) = prefix;
            IF lock_token < lowest THEN
                SET message = CONCAT('fencelock FL002: token ', lock_token, ' is stale: the floor is at ', lowest,
                    '. If all fail, see docs/guides/sql.md.');
                SIGNAL SQLSTATE 'FL002' SET MESSAGE_TEXT = message;
            END IF;
        END IF;
        IF NOT (passed <=> passed_in_snapshot AND earlier <=> earlier_in_snapshot AND inserted <=> inserted_in_snapshot
            AND lowest <=> lowest_in_snapshot) THEN
            SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1020;
        END IF;

        -- Version 1 has stored its counts in the predecessor.
        IF earlier LIKE 'inserted.%' THEN
            SET inserted = inserted + SUBSTRING_INDEX(earlier, '.', -1), earlier = 'inserted';
        ELSEIF earlier LIKE '%.missing.%' THEN
            SET missing_before = SUBSTRING_INDEX(earlier, '.', -1), earlier = SUBSTRING_INDEX(earlier, '.missing.', 1);
        END IF;

        SET is_new = passed = 0 OR highest < lock_token;
        CALL fencelock_inspect(lock_name, IF(is_new, passed = 0 AND NOT announcing, missing_before > 0), missing_now);
        IF passed = 0 THEN -- whoever has passed before has been pruned, which has changed the floor
            SET earlier = CONCAT_WS('.', 'floor', lowest, NULLIF(missing_now, 0));
        ELSEIF is_new THEN
            SET earlier = CONCAT(highest, '.', passed);
        ELSEIF NOT was_announced AND (inserted > 0 OR missing_now < missing_before) THEN
            SIGNAL SQLSTATE 'FL006' SET MESSAGE_TEXT =
                'fencelock FL006: a row of this lock was inserted without the lock. Take the lock again, and read afresh.';
        END IF;
        IF inserted > 0 AND NOT announcing THEN
            SET earlier = CONCAT(earlier, '.i', inserted), inserted = 0;
        END IF;

        SELECT CONCAT('receipt:', LEFT(SHA2(CONCAT(MAX(nonce), DATABASE()), 256), 16), ':') INTO issuer
        FROM fencelock_installation WHERE version <= 2;
        IF issuer IS NULL THEN
            SIGNAL SQLSTATE 'FL007' SET MYSQL_ERRNO = 1146;
        END IF;
        SET stem = CONCAT(issuer, earlier, ':'), announcement = CONCAT(issuer, 'announced:');
        SET receipt = CONCAT(IF(announcing, announcement, stem), passed + 1);

        -- After a committed pass, the predecessor stays as it is, and every later pass has a higher number.
        -- An announcement vouches for no read, so it only has to be there still.
        IF INSTR(receipts, CONCAT('committed-', announcement)) THEN
            SET committed_announcement = SUBSTRING_INDEX(SUBSTRING_INDEX(receipts, CONCAT('committed-', announcement), -1), ' ', 1);
        END IF;
        SET receipts = REPLACE(receipts, announcement, '');
        IF INSTR(receipts, CONCAT('committed-', stem)) THEN
            SET committed = SUBSTRING_INDEX(SUBSTRING_INDEX(receipts, CONCAT('committed-', stem), -1), ' ', 1);
        END IF;
        IF committed_announcement > IF(is_new, 0, passed)
            OR (INSTR(receipts, CONCAT('committed-', issuer)) AND (passed >= committed) IS NOT TRUE) THEN
            SIGNAL SQLSTATE 'FL008' SET MESSAGE_TEXT =
                'fencelock FL008: a committed transaction of this holder is gone. Take the lock again, and check the data.';
        END IF;
        IF INSTR(REPLACE(receipts, stem, ''), issuer) THEN
            SIGNAL SQLSTATE 'FL006' SET MESSAGE_TEXT =
                'fencelock FL006: another holder may have written since a rollback. Take the lock again, and read afresh.';
        END IF;

        UPDATE fencelock_fence
        SET entered = entering OR (entered AND writer = CONNECTION_ID() AND token = lock_token),
            token = lock_token, raised = is_new, passes = passed + 1,
            announced = IF(announcing AND (is_new OR was_announced), passed + 1, 0),
            predecessor = earlier, inserts = inserted, missing = missing_now
        WHERE guard = lock_name;
        IF NOT EXISTS (SELECT 1 FROM fencelock_fence WHERE guard = lock_name AND writer = CONNECTION_ID()) THEN -- no trigger has signed it
            SIGNAL SQLSTATE 'FL007' SET MYSQL_ERRNO = 1146;
        END IF;
        SET innodb_lock_wait_timeout = own_timeout;
    END;
END;

-- fencelock_pass raises the fence or refuses the token, and keeps other holders out until the transaction ends. With entering,
-- it opens protected tables to this connection until fencelock_leave. It selects a receipt. A rollback undoes the pass,
-- so a holder shows its earlier receipts when it comes again, and is refused if somebody else has passed in the meantime,
-- or if a pass that it has seen commit is gone.
CREATE OR REPLACE PROCEDURE fencelock_pass(lock_name TEXT CHARACTER SET utf8mb4, lock_token BIGINT, receipts BLOB, entering BOOLEAN)
SQL SECURITY INVOKER
BEGIN
    DECLARE issued VARBINARY(128);
    CALL fencelock_raise(lock_name, lock_token, receipts, entering, FALSE, issued);
    SELECT CONVERT(issued USING ascii) AS receipt;
END;

-- fencelock_advance is fencelock_pass for a holder's only transaction. It selects nothing.
CREATE OR REPLACE PROCEDURE fencelock_advance(lock_name TEXT CHARACTER SET utf8mb4, lock_token BIGINT) SQL SECURITY INVOKER
BEGIN
    DECLARE issued VARBINARY(128);
    CALL fencelock_raise(lock_name, lock_token, '', FALSE, FALSE, issued);
END;

-- fencelock_announce is fencelock_pass for a holder that has no receipts yet, reads nothing, and commits at once.
CREATE OR REPLACE PROCEDURE fencelock_announce(lock_name TEXT CHARACTER SET utf8mb4, lock_token BIGINT) SQL SECURITY INVOKER
BEGIN
    DECLARE issued VARBINARY(128);
    CALL fencelock_raise(lock_name, lock_token, '', FALSE, TRUE, issued);
    SELECT CONVERT(issued USING ascii) AS receipt;
END;

-- fencelock_leave comes before the commit. It fails if the pass that entered was rolled back, or somebody else has passed since.
CREATE OR REPLACE PROCEDURE fencelock_leave(lock_name TEXT CHARACTER SET utf8mb4, lock_token BIGINT) SQL SECURITY INVOKER
BEGIN
    DECLARE was_entered BOOLEAN;
    DECLARE missing_now, expected INT;
    UPDATE fencelock_fence SET entered = FALSE, passes = passes + 1
    WHERE guard = CAST(lock_name AS BINARY) AND token = lock_token AND writer = CONNECTION_ID() AND entered;
    SET was_entered = ROW_COUNT() = 1;
    CALL fencelock_need_transaction();
    BEGIN
        DECLARE EXIT HANDLER FOR SQLEXCEPTION
        BEGIN
            ROLLBACK;
            START TRANSACTION READ ONLY;
            RESIGNAL;
        END;
        IF NOT was_entered THEN
            SIGNAL SQLSTATE 'FL003' SET MESSAGE_TEXT =
                'fencelock FL003: the transaction that passed the fence has ended. Roll back and restart the transaction.';
        END IF;

        -- The triggers have counted the holder's own changes. If fewer rows are missing, it has written over one that its snapshot hid:
        -- a row that was inserted before the lock's first pass, as when a transaction passes several fences.
        -- The count is in the predecessor if the block has begun in version 1.
        SELECT IF(predecessor LIKE '%.missing.%', SUBSTRING_INDEX(predecessor, '.', -1), missing) INTO expected FROM fencelock_fence
        WHERE guard = CAST(lock_name AS BINARY) FOR UPDATE;
        IF expected > 0 THEN
            CALL fencelock_inspect(CAST(lock_name AS BINARY), TRUE, missing_now);
            IF missing_now < expected THEN
                SIGNAL SQLSTATE 'FL006' SET MESSAGE_TEXT =
                    'fencelock FL006: a row of this lock was inserted without the lock. Take the lock again, and read afresh.';
            END IF;
            UPDATE fencelock_fence SET missing = missing_now WHERE guard = CAST(lock_name AS BINARY);
        END IF;
    END;
END;

-- fencelock_next_token is for holders of a lock that has no tokens of its own. It raises the fence to a new token, commits, and only
-- then selects that token. Tokens follow the clock, in milliseconds, so that they do not repeat after a restore. They stay below 10^15,
-- and those of a cluster are above.
CREATE OR REPLACE PROCEDURE fencelock_next_token(lock_name TEXT CHARACTER SET utf8mb4) SQL SECURITY INVOKER
BEGIN
    DECLARE issued VARBINARY(128);
    DECLARE drawn BIGINT;
    DECLARE tries INT DEFAULT 0;
    DECLARE EXIT HANDLER FOR 1568
        SIGNAL SQLSTATE '2D000' SET MESSAGE_TEXT = 'fencelock: fencelock_next_token commits, so call it outside a transaction';

    REPEAT
        SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; -- fails inside the caller's transaction, which the next line would commit
        START TRANSACTION;
        BEGIN
            DECLARE EXIT HANDLER FOR SQLSTATE '40001'
            BEGIN
                ROLLBACK;
                SET drawn = NULL, tries = tries + 1;
                IF tries = 10 THEN
                    RESIGNAL;
                END IF;
            END;
            DECLARE EXIT HANDLER FOR SQLSTATE 'FL001', SQLSTATE 'FL002'
            BEGIN
                ROLLBACK;
                SIGNAL SQLSTATE 'FL009' SET MESSAGE_TEXT =
                    'fencelock FL009: this lock has moved to the tokens of a cluster. Take it from that cluster, or use another name.';
            END;
            DECLARE EXIT HANDLER FOR SQLEXCEPTION
            BEGIN
                ROLLBACK;
                RESIGNAL;
            END;

            -- The new token is not known until the row is locked. The highest possible one stands in for it, and evicts any holder.
            CALL fencelock_raise(lock_name, 999999999999999, '', FALSE, TRUE, issued);
            -- The predecessor has the token of the previous pass, or else the floor.
            SELECT GREATEST(CAST(SUBSTRING_INDEX(REPLACE(predecessor, 'floor.', ''), '.', 1) AS SIGNED) + 1,
                TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)
            INTO drawn FROM fencelock_fence WHERE guard = CAST(lock_name AS BINARY) FOR UPDATE;
            UPDATE fencelock_fence SET token = drawn WHERE guard = CAST(lock_name AS BINARY);
            COMMIT;
            SELECT drawn AS token;
        END;
    UNTIL drawn IS NOT NULL END REPEAT;
END;

-- fencelock_need_protectable comes before the triggers that protect a table, and fails if they would not work.
-- The second argument is the name of one of them.
CREATE OR REPLACE PROCEDURE fencelock_need_protectable(target VARCHAR(64) CHARACTER SET utf8mb4, wanted VARCHAR(64) CHARACTER SET utf8mb4)
SQL SECURITY INVOKER
BEGIN
    DECLARE other VARCHAR(64) CHARACTER SET utf8mb4;
    DECLARE message VARCHAR(128) CHARACTER SET utf8mb4;

    IF NOT EXISTS (SELECT 1 FROM fencelock_installation WHERE version = 2) THEN
        SIGNAL SQLSTATE 'FL007' SET MESSAGE_TEXT =
            'fencelock FL007: the fence is incomplete, or of another version. Run the newest "fencelock sql mysql".';
    END IF;
    IF EXISTS (SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = target AND engine <> 'InnoDB') THEN
        SIGNAL SQLSTATE '0A000' SET MESSAGE_TEXT = 'fencelock: only InnoDB tables can be protected, because other engines do not roll back';
    END IF;

    -- Triggers keep their names when a table is renamed.
    SELECT MIN(event_object_table) INTO other FROM information_schema.triggers
    WHERE trigger_schema = DATABASE() AND trigger_name = wanted AND event_object_table <> target;
    IF other IS NOT NULL THEN
        SET message = CONCAT('fencelock: the triggers have moved to ', LEFT(other, 44), ': drop that table, or run --unprotect first');
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = message;
    END IF;

    -- The triggers and fencelock_register run as this user. Preparing a statement checks its privileges, and locks no row.
    PREPARE fencelock_query FROM 'INSERT INTO fencelock_fence (guard, token) VALUES (?, 1) ON DUPLICATE KEY UPDATE token = token';
    PREPARE fencelock_query FROM 'DELETE FROM fencelock_fence WHERE guard = ?';
    PREPARE fencelock_query FROM 'INSERT INTO fencelock_protection (guard) VALUES (?) ON DUPLICATE KEY UPDATE guard = guard';
    DEALLOCATE PREPARE fencelock_query;
END;

-- fencelock_need_no_cascade fails if a foreign key can change a table's protected columns or delete its rows, because cascades run
-- no triggers. The columns are in backticks, and '' means all of them.
CREATE OR REPLACE PROCEDURE fencelock_need_no_cascade(target VARCHAR(64) CHARACTER SET utf8mb4,
    protected MEDIUMTEXT CHARACTER SET utf8mb4, free_deletes BOOLEAN)
SQL SECURITY INVOKER
BEGIN
    DECLARE source MEDIUMTEXT CHARACTER SET utf8mb4;
    DECLARE expanded MEDIUMTEXT CHARACTER SET utf8mb4 DEFAULT '';
    DECLARE generated_column, culprit VARCHAR(66) CHARACTER SET utf8mb4;
    DECLARE message VARCHAR(128) CHARACTER SET utf8mb4;
    DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;

    -- A generated column changes with the columns that its expression names.
    REPEAT
        SET generated_column = NULL;
        SELECT name, expression INTO generated_column, source FROM (
            SELECT CONCAT('`', CONVERT(column_name USING utf8mb4), '`') AS name, generation_expression AS expression
            FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = target AND generation_expression <> ''
        ) AS c WHERE LOCATE(name, protected) AND NOT LOCATE(name, expanded) LIMIT 1;
        IF generated_column IS NOT NULL THEN
            SET protected = CONCAT(protected, ' ', REPLACE(source, '"', '`')), expanded = CONCAT(expanded, ' ', generated_column);
        END IF;
    UNTIL generated_column IS NULL END REPEAT;

    SELECT MIN(constraint_name) INTO culprit FROM information_schema.referential_constraints
    WHERE constraint_schema = DATABASE() AND table_name = target AND delete_rule = 'CASCADE' AND NOT free_deletes;
    IF culprit IS NOT NULL THEN
        SET message = CONCAT('fencelock: foreign key ', LEFT(culprit, 42),
            ' deletes past triggers: make it RESTRICT, or use --free-deletes');
        SIGNAL SQLSTATE '0A000' SET MESSAGE_TEXT = message;
    END IF;

    SELECT MIN(r.constraint_name) INTO culprit
    FROM information_schema.referential_constraints AS r JOIN information_schema.key_column_usage AS k USING (constraint_name)
    WHERE r.constraint_schema = DATABASE() AND r.table_name = target AND k.table_schema = DATABASE() AND k.table_name = target
        AND k.referenced_table_name IS NOT NULL AND (r.delete_rule = 'SET NULL' OR r.update_rule IN ('CASCADE', 'SET NULL'))
        AND (protected = '' OR LOCATE(CONCAT('`', CONVERT(k.column_name USING utf8mb4), '`'), protected));
    IF culprit IS NOT NULL THEN
        SET message = CONCAT('fencelock: foreign key ', LEFT(culprit, 42), ' updates past triggers: make it RESTRICT, or narrow --only');
        SIGNAL SQLSTATE '0A000' SET MESSAGE_TEXT = message;
    END IF;
END;

-- fencelock_register comes after the triggers that protect a table. It writes nothing if the table's row is up to date.
CREATE OR REPLACE PROCEDURE fencelock_register(target VARCHAR(64) CHARACTER SET utf8mb4, new_guard VARCHAR(255) CHARACTER SET utf8mb4,
    new_column VARCHAR(64) CHARACTER SET utf8mb4, new_free_inserts BOOLEAN)
SQL SECURITY INVOKER
BEGIN
    DECLARE new_is_key, is_current BOOLEAN;
    CALL fencelock_is_key(target, new_column, new_is_key);
    SELECT COUNT(*) INTO is_current FROM fencelock_protection WHERE table_name = CAST(target AS BINARY)
        AND guard = CAST(new_guard AS BINARY) AND lock_column = CAST(new_column AS BINARY)
        AND is_key = new_is_key AND free_inserts = new_free_inserts;
    IF NOT is_current THEN
        INSERT INTO fencelock_protection (table_name, guard, lock_column, is_key, free_inserts)
        VALUES (target, new_guard, new_column, new_is_key, new_free_inserts)
        ON DUPLICATE KEY UPDATE guard = new_guard, lock_column = new_column, is_key = new_is_key, free_inserts = new_free_inserts;
    END IF;
    COMMIT;
END;

-- fencelock_prune raises the floor of the locks whose names begin with a prefix. Then it deletes their rows that are
-- below the floor and not in use, and selects how many these were. It commits as it goes.
CREATE OR REPLACE PROCEDURE fencelock_prune(prefix_text TEXT CHARACTER SET utf8mb4, oldest_live_token BIGINT) SQL SECURITY INVOKER
BEGIN
    DECLARE name_prefix BLOB DEFAULT CAST(prefix_text AS BINARY);
    DECLARE own_timeout BIGINT DEFAULT @@innodb_lock_wait_timeout;
    DECLARE lock_name VARBINARY(255) DEFAULT '';
    DECLARE deleted, batch BIGINT DEFAULT 0;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION
    BEGIN
        SET innodb_lock_wait_timeout = own_timeout;
        ROLLBACK;
        RESIGNAL;
    END;

    IF (oldest_live_token > 0 AND LENGTH(name_prefix) <= 255) IS NOT TRUE THEN
        SIGNAL SQLSTATE 'FL004' SET MESSAGE_TEXT = 'fencelock FL004: want a prefix and a token above 0';
    END IF;
    -- This waits for transactions that have created a row, and new ones wait behind it.
    SET innodb_lock_wait_timeout = 1;
    START TRANSACTION;
    INSERT INTO fencelock_floor VALUES (name_prefix, oldest_live_token)
    ON DUPLICATE KEY UPDATE token = GREATEST(token, oldest_live_token);
    COMMIT;
    SET innodb_lock_wait_timeout = own_timeout;

    REPEAT
        SET batch = 0;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED; -- locks neither gaps nor the rows that stay
        START TRANSACTION;
        BEGIN
            DECLARE unused CURSOR FOR SELECT guard FROM fencelock_fence
                WHERE guard > lock_name AND LEFT(guard, LENGTH(name_prefix)) = name_prefix AND token < oldest_live_token
                ORDER BY guard LIMIT 500 FOR UPDATE SKIP LOCKED;
            DECLARE EXIT HANDLER FOR NOT FOUND BEGIN END;
            OPEN unused;
            LOOP
                FETCH unused INTO lock_name;
                DELETE FROM fencelock_fence WHERE guard = lock_name;
                SET batch = batch + 1;
            END LOOP;
        END;
        COMMIT;
        SET deleted = deleted + batch;
    UNTIL batch = 0 END REPEAT;
    SELECT deleted;
END;

-- These belong to version 1.
DROP PROCEDURE IF EXISTS fencelock_admit;

DROP PROCEDURE IF EXISTS fencelock_admit_replaced;

DROP PROCEDURE IF EXISTS fencelock_leave_replaced;

DROP PROCEDURE IF EXISTS fencelock_need_innodb;

DROP PROCEDURE IF EXISTS fencelock_need_name;

UPDATE fencelock_installation SET version = 2 WHERE id = 1 AND version < 2;

COMMIT;
