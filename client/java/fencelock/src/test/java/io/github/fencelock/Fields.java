package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;

import java.lang.reflect.Field;

/** Reads and sets private fields, so that a test need not wait for a timer or use up a limit. */
final class Fields {
    private Fields() {}

    /** Returns the value at a path such as "cluster.threads". */
    @SuppressWarnings("unchecked")
    static <T> T get(Object owner, String path) {
        return (T) assertThat(owner).extracting(path).actual();
    }

    static void set(Object owner, String name, Object value) throws ReflectiveOperationException {
        Field field = owner.getClass().getDeclaredField(name);
        field.setAccessible(true);
        field.set(owner, value);
    }

    /** Sets a field to the moment that lies some seconds in the past, and returns that moment. */
    static Moment backdate(Object owner, String name, long seconds) throws ReflectiveOperationException {
        Moment past =
                new Moment(System.nanoTime() - seconds * 1_000_000_000, System.currentTimeMillis() - seconds * 1000);
        set(owner, name, past);
        return past;
    }
}
