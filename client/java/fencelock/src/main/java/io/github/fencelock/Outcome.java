package io.github.fencelock;

import java.util.Arrays;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * What has become of a {@link Request}.
 *
 * @param result what the function returned in the run that was committed; it is empty if that was null
 * @param repeat whether an earlier call had stored the result, so that this one has changed nothing
 */
public record Outcome(byte[] result, boolean repeat) {
    @Override
    public boolean equals(@Nullable Object other) {
        return other instanceof Outcome that && Arrays.equals(result, that.result) && repeat == that.repeat;
    }

    @Override
    public int hashCode() {
        return Objects.hash(Arrays.hashCode(result), repeat);
    }

    @Override
    public String toString() {
        return "Outcome[result=%s, repeat=%s]".formatted(Arrays.toString(result), repeat);
    }
}
