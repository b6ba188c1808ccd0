package weir.agent.patch;

import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import org.objectweb.asm.MethodVisitor;

/** One row of the table {@link Places}: a change of one class with its expected number of matches, or members that the agent reads. */
final class Place {
    /** The first of these classes that exists is the place. A name that begins with a slash may have any prefix, as in a shaded jar. */
    final List<String> classes;
    /** It matches a method's name with its descriptor. Null if the row only needs members. */
    Pattern method;
    Edit edit;
    List<String> members = Collections.emptyList();
    int minMatches = 1;
    int maxMatches = 1;
    /** Whether the feature works without this place. */
    boolean isOptional;
    Predicate<ClassFiles> condition = files -> true;
    private String siblingsPackage;
    private Pattern siblings;

    /** Changes the code of one method, and reports each match to {@link Method#count}. */
    interface Edit {
        MethodVisitor wrap(MethodVisitor next, Method method);
    }

    private Place(String... classes) {
        this.classes = Arrays.asList(classes);
    }

    static Place in(String... classes) {
        return new Place(classes);
    }

    /** Gives an edit with a visitor of its own a name for messages. */
    static Edit named(String name, Edit edit) {
        return new Edit() {
            @Override
            public MethodVisitor wrap(MethodVisitor next, Method method) {
                return edit.wrap(next, method);
            }

            @Override
            public String toString() {
                return name;
            }
        };
    }

    Place patch(String methodPattern, Edit change) {
        method = Pattern.compile(methodPattern);
        edit = change;
        return this;
    }

    /** The class must declare these fields or methods. */
    Place reads(String... names) {
        members = Arrays.asList(names);
        return this;
    }

    /** Without this, a patch must match exactly once. */
    Place matches(int count) {
        return matches(count, count);
    }

    /** The supported releases differ within this range. */
    Place matches(int min, int max) {
        minMatches = min;
        maxMatches = max;
        return this;
    }

    Place optional() {
        isOptional = true;
        return this;
    }

    Place onlyIf(Predicate<ClassFiles> releaseHasIt) {
        condition = releaseHasIt;
        return this;
    }

    /** These classes have the same code as the place, so they get the same patch, but their matches are not counted. */
    Place alsoIn(String packageName, String simpleNames) {
        siblingsPackage = packageName;
        siblings = Pattern.compile(simpleNames);
        return this;
    }

    /** The prefix with which the class is one of this row's, or null. It runs while the JVM loads any class, so it must not load one. */
    String prefixOf(String className) {
        for (int i = 0; i < classes.size(); i++) {
            String name = classes.get(i);
            if (name.startsWith("/") ? className.endsWith(name) : className.equals(name)) {
                return className.substring(0, className.length() - name.length());
            }
        }
        return prefixOfSibling(className);
    }

    String prefixOfSibling(String className) {
        int at = siblings == null ? -1 : className.lastIndexOf(siblingsPackage);
        boolean isInPackage = at == 0 || at > 0 && siblingsPackage.startsWith("/");
        return isInPackage && siblings.matcher(className.substring(at + siblingsPackage.length())).matches() ? className.substring(0, at)
            : null;
    }

    /** How this number of matches differs from the expected one, or null. */
    String mismatch(int count) {
        return edit == null || count >= minMatches && count <= maxMatches ? null
            : "it has " + count + " places for " + edit + ", not " + minMatches + (maxMatches > minMatches ? " to " + maxMatches : "");
    }

    @Override
    public String toString() {
        return classes.get(0).replaceFirst(".*/", "") + (edit == null ? "" : ":" + edit);
    }
}
