/**
 * The fence in PostgreSQL, MariaDB and MySQL. Start with {@link io.github.fencelock.jdbc.SqlFence}.
 *
 * <h2>Installing the fence</h2>
 *
 * <p>This jar has the SQL that {@code fencelock sql} prints by default. Each tool runs it again when it has changed.
 * Replace {@code postgresql} with {@code mysql} for MariaDB and MySQL.
 *
 * <ul>
 *   <li>Flyway: add the location {@code classpath:fencelock/postgresql}. It has a repeatable migration, which runs
 *       after the versioned ones and before your own repeatable ones.
 *   <li>Liquibase: include the changelog {@code fencelock/postgresql/changelog.xml}.
 * </ul>
 *
 * <p>In PostgreSQL, a later migration, such as Flyway's {@code R__protect.sql}, protects a table with one call. Its
 * arguments are the table, the prefix of the locks' names, the column that has the rest, and the columns to protect,
 * or <code>'{}'</code> for all:
 *
 * <pre>{@code
 * SELECT fencelock.protect('accounts', 'accounts/', 'id', '{balance}');
 * }</pre>
 *
 * <p>If that column is the whole primary key, an insert needs no lock. A holder for whom the row was missing is then
 * refused, so that it cannot overwrite the insert.
 *
 * <p>On an empty database, Flyway runs all versioned migrations before it installs the fence from that location. So
 * one that changes protected rows must ask for the bypass like this:
 *
 * <pre>{@code
 * DO $$ BEGIN IF to_regnamespace('fencelock') IS NOT NULL THEN PERFORM fencelock.bypass(); END IF; END $$;
 * }</pre>
 *
 * <p>For another schema, for grants to other roles, and to protect a table in MariaDB or MySQL, save the output of the
 * command as a Flyway migration. It installs the fence too, so it takes the place of the location above:
 *
 * <pre>{@code
 * fencelock sql mysql --protect accounts --guard accounts/ --column id > V2__protect.sql
 * }</pre>
 */
@NullMarked
package io.github.fencelock.jdbc;

import org.jspecify.annotations.NullMarked;
