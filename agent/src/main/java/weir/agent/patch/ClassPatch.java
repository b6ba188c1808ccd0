package weir.agent.patch;

import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.FieldVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;

/** Applies rows of the table to one class, and counts their matches. It adds no member. */
final class ClassPatch extends ClassVisitor {
    private final List<Place> places;
    private final boolean seesProbe;
    private final Map<Place, Set<Object>> matches = new HashMap<>();
    private final Set<String> members = new HashSet<>();
    private String owner;

    ClassPatch(List<Place> places, boolean seesProbe, ClassVisitor next) {
        super(Opcodes.ASM9, next);
        this.places = places;
        this.seesProbe = seesProbe;
        for (Place place : places) {
            matches.put(place, new HashSet<>());
        }
    }

    /** How the visited class differs from what the row expects, or null. */
    String difference(Place place) {
        for (String member : place.members) {
            if (!members.contains(member)) {
                return "it has no member " + member;
            }
        }
        return place.mismatch(count(place));
    }

    int count(Place place) {
        return matches.get(place).size();
    }

    boolean declares(String member) {
        return members.contains(member);
    }

    @Override
    public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
        owner = name;
        super.visit(version, access, name, signature, parent, interfaces);
    }

    @Override
    public FieldVisitor visitField(int access, String name, String descriptor, String signature, Object value) {
        members.add(name);
        return super.visitField(access, name, descriptor, signature, value);
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        members.add(name);
        MethodVisitor next = super.visitMethod(access, name, descriptor, signature, exceptions);
        boolean isStatic = (access & Opcodes.ACC_STATIC) != 0;
        // An edit sees the code of the rows after it, so it must not match what they add.
        for (Place place : places) {
            if (place.edit != null && (access & Opcodes.ACC_BRIDGE) == 0 && place.method.matcher(name + descriptor).matches()) {
                next = place.edit.wrap(next, new Method(owner, name, descriptor, isStatic, seesProbe, matches.get(place)));
            }
        }
        return next;
    }
}
