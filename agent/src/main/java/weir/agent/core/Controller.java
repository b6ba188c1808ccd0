package weir.agent.core;

import java.lang.instrument.Instrumentation;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import javax.management.MBeanServerFactory;
import weir.agent.broker.HeapPart;
import weir.agent.broker.Hooks;
import weir.agent.broker.RequestsPart;
import weir.agent.clients.WrongPortPart;
import weir.agent.consumers.SoftLimitPart;
import weir.agent.memory.GuardPart;
import weir.agent.memory.Limit;
import weir.agent.memory.MemoryPart;
import weir.agent.producers.ProducersPart;
import weir.agent.sizes.SizesPart;
import weir.agent.window.WindowPart;

/** Starts and stops the parts, for the JVM's flag and for each attach or detach. */
public final class Controller implements Consumer<String> {
    private final WindowPart window;
    private final RequestsPart requests;
    private final HeapPart heap;
    private final SizesPart sizes;
    private final Limit limit = new Limit();
    private final SoftLimitPart consumers;
    private final ProducersPart producers;
    private final GuardPart guard;
    private final WrongPortPart wrongPort;
    private final List<Part> parts;
    private Options options;
    private volatile String optionsFailure;
    /** Null while the agent is detached. */
    private volatile Thread ticker;
    private boolean beanPending;
    private Bean bean;

    public Controller(Instrumentation jvm) {
        window = new WindowPart(jvm);
        Hooks broker = new Hooks(jvm);
        requests = new RequestsPart(broker);
        heap = new HeapPart(broker);
        sizes = new SizesPart(jvm, () -> heap.budget().headroom, broker::warn);
        consumers = new SoftLimitPart(jvm, limit);
        producers = new ProducersPart(jvm, limit);
        guard = new GuardPart(limit, producers::dropCaches);
        wrongPort = new WrongPortPart(jvm);
        parts = Arrays.asList(window, requests, heap, sizes, new MemoryPart(limit), consumers, producers, guard, wrongPort);
        try {
            StatusProperty.publish(jvm, this::status);
        } catch (Exception | LinkageError e) {
            System.err.println("weir-agent: the status command does not support this JVM: " + Text.reason(e));
        }
    }

    /** Takes "detach" or options. An attach without options keeps those of a running agent. */
    @Override
    public synchronized void accept(String text) {
        optionsFailure = null;
        if (text.equals("detach")) {
            detach();
            return;
        }
        boolean hasNewOptions = ticker == null || !text.isEmpty();
        try {
            long memoryBytes = ticker == null ? 0 : options.memoryBytes();
            options = hasNewOptions ? new Options(text, heap.budget().limitBytes(), memoryBytes) : options;
        } catch (IllegalArgumentException e) {
            optionsFailure = "options: failed, and changes nothing: " + e.getMessage();
            System.err.println("weir-agent: " + optionsFailure);
            return;
        }
        List<Part> starting = new ArrayList<>();
        for (Part part : parts) {
            // Parts take new options while they run. Every attach also frees cached buffers, and reads -Dweir.memory again.
            if (ticker == null || part.hasFailed() || part == window || part == sizes || part == consumers
                    || hasNewOptions && part != wrongPort) {
                starting.add(part);
            }
        }
        Part.runAll(starting, part -> part.tryStart(options));
        if (ticker == null) {
            beanPending = true;
            ticker = new Thread(this::tickUntilDetached, "weir-agent");
            ticker.setDaemon(true);
            ticker.start();
        }
    }

    private void detach() {
        ticker = null;
        notifyAll();
        parts.forEach(Part::turnOff);
        if (bean != null) {
            bean.unregister();
            bean = null;
        }
    }

    private synchronized void tickUntilDetached() {
        while (ticker == Thread.currentThread()) {
            try {
                wait(1000);
                if (ticker == Thread.currentThread()) {
                    Part.runAll(parts, Part::tryTick);
                    registerBean();
                }
            } catch (Throwable e) {
                // An interrupt or a full heap must not reach the application's handler of uncaught exceptions.
            }
        }
    }

    private void registerBean() {
        try {
            // Creating the MBean server would fix its builder and the log manager before the application has chosen them.
            if (beanPending && !MBeanServerFactory.findMBeanServer(null).isEmpty()) {
                bean = new Bean(window, requests, heap, consumers, producers, guard, this::status).register();
                beanPending = false;
            }
        } catch (Exception | LinkageError e) {
            beanPending = false;
            System.err.println("weir-agent: no MBean: " + Text.reason(e));
        }
    }

    private String status() {
        List<String> lines = new ArrayList<>();
        lines.add("weir-agent " + Controller.class.getPackage().getImplementationVersion() + (ticker == null ? " detached" : " attached"));
        Optional.ofNullable(optionsFailure).ifPresent(lines::add);
        parts.forEach(part -> part.addStatus(lines));
        lines.subList(lines.indexOf(Part.NO_BROKER) + 1, lines.size()).removeIf(Part.NO_BROKER::equals);
        return String.join("\n", lines);
    }
}
