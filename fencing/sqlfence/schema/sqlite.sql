-- One row for each lock.
CREATE TABLE IF NOT EXISTS fencelock_fence (
    guard TEXT NOT NULL PRIMARY KEY CHECK (typeof(guard) = 'text'),
    token INTEGER NOT NULL CHECK (typeof(token) = 'integer' AND token > 0), -- the highest that was admitted
    entered INTEGER NOT NULL DEFAULT 0 -- the writer is between fencelock_enter and fencelock_leave
) WITHOUT ROWID;

-- A lock that has no row refuses tokens below the floor.
CREATE TABLE IF NOT EXISTS fencelock_floor (
    id INTEGER PRIMARY KEY CHECK (id = 1),
    token INTEGER NOT NULL CHECK (typeof(token) = 'integer' AND token > 0)
);

-- SQLite has no procedures. An insert into one of these views stands for a call.
CREATE VIEW IF NOT EXISTS fencelock_advance (lock_name, lock_token) AS SELECT NULL, NULL WHERE 0;

CREATE VIEW IF NOT EXISTS fencelock_enter (lock_name, lock_token) AS SELECT NULL, NULL WHERE 0;

CREATE VIEW IF NOT EXISTS fencelock_leave (lock_name, lock_token) AS SELECT NULL, NULL WHERE 0;

CREATE VIEW IF NOT EXISTS fencelock_prune (oldest_live_token) AS SELECT NULL WHERE 0;

-- fencelock_advance raises the fence or refuses the token. It takes the write lock of the database.
CREATE TRIGGER IF NOT EXISTS fencelock_advance INSTEAD OF INSERT ON fencelock_advance
BEGIN
    SELECT RAISE(ABORT, 'fencelock FL004: want the name of a lock and a token above 0')
    WHERE (CAST(NEW.lock_token AS INTEGER) > 0 AND CAST(NEW.lock_token AS INTEGER) || '' = NEW.lock_token || ''
        AND typeof(NEW.lock_name) = 'text' AND length(CAST(NEW.lock_name AS BLOB)) <= 255
        AND NEW.lock_name NOT GLOB '*[#' || char(1) || '-' || char(31, 127) || ']*'
        AND '/' || NEW.lock_name || '/' NOT GLOB '*//*'
        AND '/' || NEW.lock_name || '/' NOT GLOB '*/[@.]/*'
        AND '/' || NEW.lock_name || '/' NOT GLOB '*/../*') IS NOT TRUE;

    SELECT RAISE(ABORT, 'fencelock FL001: the token is stale. Take the lock again. New cluster? Its first start needs --token-floor now.')
    FROM fencelock_fence WHERE guard = NEW.lock_name AND token > CAST(NEW.lock_token AS INTEGER);

    SELECT RAISE(ABORT,
        'fencelock FL002: the token is below the floor. Take the lock again. New cluster? Its first start needs --token-floor now.')
    FROM fencelock_floor
    WHERE token > CAST(NEW.lock_token AS INTEGER) AND NOT EXISTS (SELECT 1 FROM fencelock_fence WHERE guard = NEW.lock_name);

    INSERT INTO fencelock_fence (guard, token) VALUES (NEW.lock_name, NEW.lock_token)
    ON CONFLICT (guard) DO UPDATE SET token = excluded.token, entered = 0 WHERE token <> excluded.token;
END;

-- fencelock_enter is fencelock_advance, and opens protected tables until fencelock_leave.
CREATE TRIGGER IF NOT EXISTS fencelock_enter INSTEAD OF INSERT ON fencelock_enter
BEGIN
    INSERT INTO fencelock_advance VALUES (NEW.lock_name, NEW.lock_token);
    UPDATE fencelock_fence SET entered = 1 WHERE guard = NEW.lock_name;
END;

-- fencelock_leave comes before the commit. It fails if fencelock_enter was rolled back, or somebody else has passed since.
CREATE TRIGGER IF NOT EXISTS fencelock_leave INSTEAD OF INSERT ON fencelock_leave
BEGIN
    SELECT RAISE(ABORT, 'fencelock FL003: the transaction that passed the fence has ended. Roll back and restart the transaction.')
    WHERE NOT EXISTS (SELECT 1 FROM fencelock_fence WHERE guard = NEW.lock_name AND token = CAST(NEW.lock_token AS INTEGER) AND entered);
    UPDATE fencelock_fence SET entered = 0 WHERE guard = NEW.lock_name;
END;

-- fencelock_prune raises the floor, then deletes the rows below it.
CREATE TRIGGER IF NOT EXISTS fencelock_prune INSTEAD OF INSERT ON fencelock_prune
BEGIN
    INSERT INTO fencelock_floor VALUES (1, NEW.oldest_live_token) ON CONFLICT (id) DO UPDATE SET token = max(token, excluded.token);
    DELETE FROM fencelock_fence WHERE token < (SELECT token FROM fencelock_floor);
END;
