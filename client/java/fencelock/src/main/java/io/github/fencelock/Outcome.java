package io.github.fencelock;

/**
 * What has become of a {@link Request}.
 *
 * @param result what the function returned in the run that was committed; it is empty if that was null
 * @param repeat whether an earlier call had stored the result, so that this one has changed nothing
 */
public record Outcome(byte[] result, boolean repeat) {}
