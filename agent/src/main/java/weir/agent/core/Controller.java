package weir.agent.core;

import java.lang.instrument.Instrumentation;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import javax.management.MBeanServerFactory;
import weir.agent.application.WrongPortPart;
import weir.agent.application.consumers.SoftLimitPart;
import weir.agent.application.memory.GuardPart;
import weir.agent.application.memory.Limit;
import weir.agent.application.memory.MemoryPart;
import weir.agent.application.producers.ProducersPart;
import weir.agent.broker.Broker;
import weir.agent.broker.HeapPart;
import weir.agent.broker.RequestsPart;
import weir.agent.broker.SharedTraffic;
import weir.agent.broker.sizes.SizesPart;
import weir.agent.jdk.window.WindowPart;

/** Starts and stops the parts, for the JVM's flag and for each attach or detach. */
public final class Controller implements Consumer<String> {
    private final Broker broker;
    private final WindowPart window;
    private final RequestsPart requests;
    private final HeapPart heap;
    private final Limit limit = new Limit();
    private final SoftLimitPart consumers;
    private final ProducersPart producers;
    private final GuardPart guard;
    /** All parts but the window. What they do depends on whether a broker runs. */
    private final List<Part> kafkaParts;
    private final List<Part> parts = new ArrayList<>();
    /** Null while the agent is detached. */
    private volatile Options options;
    private volatile String optionsFailure;
    private boolean hasSeenBroker;
    private boolean beanPending;
    private Bean bean;

    public Controller(Instrumentation jvm) {
        broker = new Broker(jvm);
        window = new WindowPart(jvm);
        SharedTraffic traffic = new SharedTraffic(jvm, broker);
        requests = new RequestsPart(traffic);
        heap = new HeapPart(traffic);
        consumers = new SoftLimitPart(jvm, limit);
        producers = new ProducersPart(jvm, limit);
        guard = new GuardPart(limit, consumers::countedBytes);
        kafkaParts = Arrays.asList(requests, heap, new SizesPart(jvm, broker, heap::budget),
            new MemoryPart(limit, broker::runs, () -> heap.budget().limitBytes()), consumers, producers, guard, new WrongPortPart(jvm));
        parts.add(window);
        parts.addAll(kafkaParts);
        try {
            StatusProperty.publish(jvm, this::status);
        } catch (Exception | LinkageError e) {
            System.err.println("weir-agent: the status command does not support this JVM: " + Text.reason(e));
        }
    }

    /**
     * Takes "detach" or options. An attach without options keeps those of a running agent. Every attach starts the failed parts again,
     * and frees cached buffers.
     */
    @Override
    public synchronized void accept(String text) {
        optionsFailure = null;
        if (text.equals("detach")) {
            detach();
            return;
        }
        supervise();
        boolean wasDetached = options == null;
        try {
            options = wasDetached || !text.isEmpty() ? new Options(text, options) : options;
        } catch (IllegalArgumentException e) {
            optionsFailure = "options: " + Part.FAILED + e.getMessage();
            System.err.println("weir-agent: " + optionsFailure);
            return;
        }
        if (wasDetached) {
            beanPending = true;
            AgentThread.begin(this::supervise, this::tick);
            broker.watch();
        }
        hasSeenBroker = broker.runs();
        Part.startAll(parts, options);
    }

    private void detach() {
        options = null;
        AgentThread.end();
        parts.forEach(Part::turnOff);
        broker.forget();
        if (bean != null) {
            bean.unregister();
            bean = null;
        }
    }

    /** Stops the parts that have had a fault, and starts the others again once a broker has begun to run. */
    private synchronized void supervise() {
        Part.runWhileOn(parts, Part::check);
        if (options != null && broker.runs() && !hasSeenBroker) {
            hasSeenBroker = true;
            Part.startAll(kafkaParts.stream().filter(part -> !part.hasFailed()).collect(Collectors.toList()), options);
        }
    }

    private synchronized void tick() {
        if (options != null) {
            Part.runWhileOn(parts, Part::tick);
            registerBean();
        }
    }

    private void registerBean() {
        try {
            // Creating the MBean server would fix its builder and the log manager before the application has chosen them.
            if (beanPending && !MBeanServerFactory.findMBeanServer(null).isEmpty()) {
                bean = new Bean(window, requests, heap, limit, consumers, producers, guard, this::status).register();
                beanPending = false;
            }
        } catch (Exception | LinkageError e) {
            beanPending = false;
            System.err.println("weir-agent: no MBean: " + Text.reason(e));
        }
    }

    private String status() {
        List<String> lines = new ArrayList<>();
        lines.add("weir-agent " + Controller.class.getPackage().getImplementationVersion() + (options == null ? " detached" : " attached"));
        Optional.ofNullable(optionsFailure).ifPresent(lines::add);
        parts.forEach(part -> part.addStatus(lines));
        lines.subList(lines.indexOf(Part.NO_BROKER) + 1, lines.size()).removeIf(Part.NO_BROKER::equals);
        return String.join("\n", lines);
    }
}
