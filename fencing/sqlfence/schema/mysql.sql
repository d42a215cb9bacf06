-- One row for each lock. Names are bytes, because text would compare "a", "A" and "a " as equal.
CREATE TABLE IF NOT EXISTS fencelock_fence (
    guard VARBINARY(255) NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL CHECK (token > 0),    -- the highest that was admitted
    writer BIGINT UNSIGNED NOT NULL DEFAULT 0,  -- the connection that passed last
    passes BIGINT UNSIGNED NOT NULL DEFAULT 0,  -- raised by every transaction in which the writer locks the row
    raised BOOLEAN NOT NULL DEFAULT FALSE,      -- the last pass raised the token
    entered BOOLEAN NOT NULL DEFAULT FALSE      -- the writer is between fencelock_enter and fencelock_leave
) ENGINE = InnoDB;

-- A lock that has no row refuses tokens below the floor.
CREATE TABLE IF NOT EXISTS fencelock_floor (
    id INT NOT NULL PRIMARY KEY CHECK (id = 1),
    token BIGINT NOT NULL CHECK (token > 0)
) ENGINE = InnoDB;

-- fencelock_need_transaction fails in autocommit mode, where a savepoint does not outlast its statement.
CREATE PROCEDURE IF NOT EXISTS fencelock_need_transaction() SQL SECURITY INVOKER
BEGIN
    DECLARE EXIT HANDLER FOR 1305
        SIGNAL SQLSTATE 'FL003' SET MESSAGE_TEXT = 'fencelock FL003: no transaction is open, so nothing is fenced. Begin one first.';
    SAVEPOINT fencelock_probe;
    RELEASE SAVEPOINT fencelock_probe;
END;

-- fencelock_evict ends the session that holds a fence with a lower token. Only a transaction of its own can read
-- that session's uncommitted row, so the caller's must have ended. An uncommitted rise of passes proves that it is the
-- writer who has locked the row. Without that proof nobody is evicted.
CREATE PROCEDURE IF NOT EXISTS fencelock_evict(lock_name VARBINARY(255), lock_token BIGINT, OUT evicted BOOLEAN) SQL SECURITY INVOKER
BEGIN
    DECLARE holder, uncommitted, committed BIGINT UNSIGNED;
    DECLARE CONTINUE HANDLER FOR NOT FOUND, 1094 BEGIN END; -- no such row, or the session has ended by itself
    DECLARE EXIT HANDLER FOR 1095
    BEGIN
        START TRANSACTION READ ONLY;
        SIGNAL SQLSTATE 'FL005' SET MESSAGE_TEXT =
            'fencelock FL005: an older holder of another user blocks the fence. Use one user, or grant CONNECTION ADMIN.';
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

-- fencelock_pass is fencelock_advance, and with entering it is fencelock_enter.
-- All its reads lock: a plain read would start the transaction's snapshot before the next fence is passed.
-- If the caller has started it, MariaDB's innodb_snapshot_isolation refuses a row that has changed since. MySQL skips that comment.
CREATE PROCEDURE IF NOT EXISTS fencelock_pass(lock_text TEXT CHARACTER SET utf8mb4, lock_token BIGINT, entering BOOLEAN)
SQL SECURITY INVOKER
BEGIN
    DECLARE evict_after INT DEFAULT 1; -- how many seconds an older holder may keep a newer one waiting
    DECLARE own_timeout BIGINT DEFAULT @@innodb_lock_wait_timeout;
    DECLARE lock_name BLOB DEFAULT CAST(lock_text AS BINARY);
    DECLARE highest, lowest, passed BIGINT;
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
        DECLARE EXIT HANDLER FOR 1020 -- the row has changed since the snapshot
        BEGIN
            SET innodb_lock_wait_timeout = own_timeout;
            ROLLBACK;
            START TRANSACTION READ ONLY;
            SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213, MESSAGE_TEXT =
                'fencelock 40001: a read before the fence hides what was written since. Roll back and restart the transaction.';
        END;

        IF (lock_token > 0 AND LENGTH(lock_name) <= 255
            AND lock_text NOT REGEXP '[#[:cntrl:]]|(^|/)(@|[.]|[.][.]){0,1}(/|$)') IS NOT TRUE THEN
            SIGNAL SQLSTATE 'FL004' SET MESSAGE_TEXT = 'fencelock FL004: want the name of a lock and a token above 0';
        END IF;

        SET innodb_lock_wait_timeout = evict_after;
        /*M!100618 SET STATEMENT innodb_snapshot_isolation = ON FOR */
        INSERT INTO fencelock_fence VALUES (lock_name, lock_token, CONNECTION_ID(), 1, TRUE, entering)
        ON DUPLICATE KEY UPDATE entered = entering OR (entered AND writer = CONNECTION_ID() AND token = lock_token),
            writer = CONNECTION_ID(), passes = passes + 1, raised = token < lock_token, token = GREATEST(token, lock_token);
        SELECT token, passes INTO highest, passed FROM fencelock_fence WHERE guard = lock_name FOR UPDATE;
        IF highest > lock_token THEN
            SET message = CONCAT('fencelock FL001: token ', lock_token, ' is stale: the fence is at ', highest,
                '. New cluster? Use --token-floor now.');
            SIGNAL SQLSTATE 'FL001' SET MESSAGE_TEXT = message;
        END IF;
        IF passed = 1 THEN
            -- The floor is read after the insert: if the row was pruned, the floor was raised by then.
            /*M!100618 SET STATEMENT innodb_snapshot_isolation = ON FOR */
            SELECT MAX(token) INTO lowest FROM fencelock_floor WHERE id = 1 LOCK IN SHARE MODE;
            IF lock_token < lowest THEN
                SET message = CONCAT('fencelock FL002: token ', lock_token, ' is stale: the floor is at ', lowest,
                    '. New cluster? Use --token-floor now.');
                SIGNAL SQLSTATE 'FL002' SET MESSAGE_TEXT = message;
            END IF;
        END IF;
        SET innodb_lock_wait_timeout = own_timeout;
    END;
END;

-- fencelock_advance raises the fence or refuses the token, and keeps other holders out until the transaction ends.
CREATE PROCEDURE IF NOT EXISTS fencelock_advance(lock_name TEXT CHARACTER SET utf8mb4, lock_token BIGINT) SQL SECURITY INVOKER
CALL fencelock_pass(lock_name, lock_token, FALSE);

-- fencelock_enter is fencelock_advance, and opens protected tables to this connection until fencelock_leave.
CREATE PROCEDURE IF NOT EXISTS fencelock_enter(lock_name TEXT CHARACTER SET utf8mb4, lock_token BIGINT) SQL SECURITY INVOKER
CALL fencelock_pass(lock_name, lock_token, TRUE);

-- fencelock_leave comes before the commit. It fails if fencelock_enter was rolled back, or somebody else has passed since.
CREATE PROCEDURE IF NOT EXISTS fencelock_leave(lock_name TEXT CHARACTER SET utf8mb4, lock_token BIGINT) SQL SECURITY INVOKER
BEGIN
    DECLARE was_entered BOOLEAN;
    UPDATE fencelock_fence SET entered = FALSE, passes = passes + 1
    WHERE guard = CAST(lock_name AS BINARY) AND token = lock_token AND writer = CONNECTION_ID() AND entered;
    SET was_entered = ROW_COUNT() = 1;
    CALL fencelock_need_transaction();
    IF NOT was_entered THEN
        ROLLBACK;
        START TRANSACTION READ ONLY;
        SIGNAL SQLSTATE 'FL003' SET MESSAGE_TEXT =
            'fencelock FL003: the transaction that passed the fence has ended. Roll back and restart the transaction.';
    END IF;
END;

-- fencelock_prune raises the floor, then deletes the rows below it that are not in use, and selects their number.
-- It commits as it goes.
CREATE PROCEDURE IF NOT EXISTS fencelock_prune(oldest_live_token BIGINT) SQL SECURITY INVOKER
BEGIN
    DECLARE own_timeout BIGINT DEFAULT @@innodb_lock_wait_timeout;
    DECLARE lock_name VARBINARY(255) DEFAULT '';
    DECLARE deleted, batch BIGINT DEFAULT 0;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION
    BEGIN
        SET innodb_lock_wait_timeout = own_timeout;
        ROLLBACK;
        RESIGNAL;
    END;

    IF (oldest_live_token > 0) IS NOT TRUE THEN
        SIGNAL SQLSTATE 'FL004' SET MESSAGE_TEXT = 'fencelock FL004: want a token above 0';
    END IF;
    -- This waits for transactions that have created a row, and new ones wait behind it.
    SET innodb_lock_wait_timeout = 1;
    START TRANSACTION;
    INSERT INTO fencelock_floor VALUES (1, oldest_live_token) ON DUPLICATE KEY UPDATE token = GREATEST(token, oldest_live_token);
    COMMIT;
    SET innodb_lock_wait_timeout = own_timeout;

    REPEAT
        SET batch = 0;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED; -- locks neither gaps nor the rows that stay
        START TRANSACTION;
        BEGIN
            DECLARE unused CURSOR FOR SELECT guard FROM fencelock_fence WHERE guard > lock_name AND token < oldest_live_token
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
