/**
 * Auto-configuration for Spring Boot 3.5 and 4.
 *
 * <p>Inject {@link io.github.fencelock.Fencelock}, and call {@code @Transactional} methods inside its {@code withLock}.
 * To fence them with any other holder, inject {@link io.github.fencelock.spring.TransactionFence}.
 */
@NullMarked
package io.github.fencelock.spring;

import org.jspecify.annotations.NullMarked;
