package weir.agent.patch;

import java.net.URL;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import weir.agent.Probe;
import weir.agent.core.Text;
import weir.agent.hook.Boundary;

/** The result of checking a feature's rows against one copy of Kafka: a class loader and a package. It does not refer to the loader. */
public final class Site {
    /** The optional rows that this release lacks. */
    public final List<String> omitted = new ArrayList<>();
    final boolean seesProbe;
    private final Map<Place, String> classByPlace = new LinkedHashMap<>();
    private final String prefix;
    private final String location;
    private String failure;

    /** {@code className} is any class of that copy. */
    Site(List<Place> table, ClassLoader loader, String prefix, String className) {
        this.prefix = prefix;
        seesProbe = sees(loader);
        ClassFiles files = new ClassFiles(loader, prefix);
        URL url = files.url(className);
        String jar = url == null || !url.getPath().contains("!") ? "" : " jar=" + Text.escape(url.getPath().replaceAll(".*/(.*)!.*", "$1"));
        location = "package=" + Text.escape(prefix.replace('/', '.')) + jar + " loader="
            + (loader == null ? "bootstrap" : Text.escape(loader.getClass().getName()));
        Map<String, List<Place>> placesByClass = new HashMap<>();
        for (Place place : table) {
            if (place.condition.test(files)) {
                String name = files.find(place.classes);
                if (name == null) {
                    reject(place, prefix + place.classes.get(0), "it is missing");
                } else {
                    classByPlace.put(place, name);
                    placesByClass.computeIfAbsent(name, key -> new ArrayList<>()).add(place);
                }
            }
        }
        placesByClass.forEach((name, places) -> check(files, name, places));
    }

    /** The first difference that keeps the feature from this copy, or null. */
    public String failure() {
        return failure;
    }

    /** The rows that apply to a class. */
    List<Place> placesIn(String className) {
        List<Place> places = new ArrayList<>();
        classByPlace.forEach((place, name) -> {
            if (failure == null && place.edit != null && (name.equals(className) || prefix.equals(place.prefixOfSibling(className)))) {
                places.add(place);
            }
        });
        return places;
    }

    /** Whether the matches of this row were counted in this class. */
    boolean hasCounted(Place place, String className) {
        return className.equals(classByPlace.get(place));
    }

    static String unrecognized(String className, String difference) {
        return "unrecognized class " + Text.escape(className.replace('/', '.')).replace("%24", "$") + ": " + difference;
    }

    private void check(ClassFiles files, String className, List<Place> places) {
        try {
            ClassPatch counted = files.count(className, places);
            places.stream().filter(place -> counted.difference(place) != null)
                .forEach(place -> reject(place, className, counted.difference(place)));
        } catch (RuntimeException e) {
            if (Boundary.isExhaustion(e)) {
                throw e;
            }
            places.forEach(place -> reject(place, className, Text.reason(e)));
        }
    }

    private void reject(Place place, String className, String difference) {
        classByPlace.remove(place);
        if (place.isOptional) {
            omitted.add(place.toString());
        } else if (failure == null) {
            failure = unrecognized(className, difference);
        }
    }

    private static boolean sees(ClassLoader loader) {
        try {
            return Class.forName(Probe.class.getName(), false, loader) == Probe.class;
        } catch (ClassNotFoundException e) {
            return false;
        }
    }

    @Override
    public String toString() {
        return location;
    }
}
