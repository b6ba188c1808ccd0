import java.io.File;
import java.util.List;
import java.util.Set;
import shark.GcRoot;
import shark.HeapGraph;
import shark.HeapObject;
import shark.HprofHeapGraph;
import shark.HprofIndex;
import shark.IgnoredReferenceMatcher;
import shark.PrimitiveType;
import shark.ReferencePattern;
import shark.internal.ClassReferenceReader;
import shark.internal.DelegatingObjectReferenceReader;
import shark.internal.FieldInstanceReferenceReader;
import shark.internal.ObjectArrayReferenceReader;
import shark.internal.PathFinder;
import shark.internal.ShallowSizeCalculator;

/**
 * Prints what a field retains by shark's dominator tree. The arguments are the dump, the class and the field.
 *
 * The first number is shark's own. It counts the bytes of the dump, in which objects have no header and no padding, and references
 * have 8 bytes. The second number counts the same objects as HotSpot lays them out, which is what fills a heap.
 */
public class SharkSizes {
    static int inHotSpot(HeapObject object) {
        int bytes = 16;
        if (object instanceof HeapObject.HeapInstance instance) {
            bytes = 12;
            // Shark's tree has a string and its array as one node.
            if (instance.getInstanceClassName().equals("java.lang.String")) {
                bytes += inHotSpot(instance.get("java.lang.String", "value").getValue().getAsObject());
            }
            for (var type = instance.getInstanceClass(); type != null; type = type.getSuperclass()) {
                for (var field : type.readRecordFields()) {
                    bytes += field.getType() == PrimitiveType.REFERENCE_HPROF_TYPE ? 4
                        : PrimitiveType.Companion.getByteSizeByHprofType().get(field.getType());
                }
            }
        } else if (object instanceof HeapObject.HeapObjectArray array) {
            bytes += array.getByteSize() / 2;
        } else if (object instanceof HeapObject.HeapPrimitiveArray array) {
            bytes += array.getByteSize();
        }
        return (bytes + 7) / 8 * 8;
    }

    public static void main(String[] arguments) throws Exception {
        HeapGraph graph = HprofHeapGraph.Companion.openHeapGraph(new File(arguments[0]), null, HprofIndex.Companion.defaultIndexedGcRootTags());
        var owner = graph.findClassByName(arguments[1]);
        var field = owner.get(arguments[2]) != null ? owner.get(arguments[2]) : owner.getInstances().iterator().next().get(arguments[1], arguments[2]);
        // The readers below follow no local variables. That suits those which point into the holder, but its owner needs a root.
        owner.getInstances().iterator().forEachRemaining(instance -> graph.getGcRoots().add(new GcRoot.MonitorUsed(instance.getObjectId())));
        var weak = List.of("referent", "discovered").stream()
            .map(name -> new IgnoredReferenceMatcher(new ReferencePattern.InstanceFieldPattern("java.lang.ref.Reference", name))).toList();
        // Shark's ObjectDominators follows weak references whatever it is told, so its parts are put together here.
        var references = new DelegatingObjectReferenceReader(new ClassReferenceReader(graph, weak), new FieldInstanceReferenceReader(graph, weak),
            new ObjectArrayReferenceReader());
        var tree = new PathFinder(graph, step -> { }, references, weak).findPathsFromGcRoots(Set.of(), true).getDominatorTree();
        long top = field.getValue().getAsObjectId();
        var inDump = new ShallowSizeCalculator(graph);
        long[] inHeap = {0};
        // Shark asks once for the size of each object that the field retains.
        var sizes = tree.computeRetainedSizes(Set.of(top), id -> {
            inHeap[0] += inHotSpot(graph.findObjectById(id));
            return inDump.computeShallowSize(id);
        });
        System.out.println(sizes.get(top).getFirst() + " " + inHeap[0]);
    }
}
