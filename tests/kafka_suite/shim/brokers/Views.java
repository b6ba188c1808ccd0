package weir.suite;

import java.lang.reflect.*;
import java.util.*;
import javassist.util.proxy.MethodHandler;
import javassist.util.proxy.ProxyFactory;
import kafka.server.BrokerServer;
import org.objenesis.ObjenesisHelper;
import scala.jdk.javaapi.CollectionConverters;

/** Proxies for the Java objects of a broker, whose methods the extensions define. */
public final class Views {
    interface View {
        /** The result is wrapped if the method returns an Optional, an Option or a sequence of Scala. */
        Object get(Call call) throws Throwable;
    }

    /** The subject is what the proxy stands for, such as a replica. */
    record Call(Node node, Object subject, Method method, Object[] args) {
        /** A proxy of the type that the method returns, or of that type's elements. */
        Object view(Object subject) {
            boolean container = method.getReturnType().getName().matches("(java|scala)\\..*");
            Type type = container ? ((ParameterizedType) method.getGenericReturnType()).getActualTypeArguments()[0] : method.getReturnType();
            return of((Class<?>) type, node, subject);
        }
    }

    private static final Map<String, View> VIEWS = new HashMap<>();
    private static final ClassValue<Class<?>> PROXY_CLASSES = new ClassValue<>() {
        @Override
        protected Class<?> computeValue(Class<?> type) {
            if (Modifier.isFinal(type.getModifiers())) throw missing(type.getSimpleName());
            ProxyFactory factory = new ProxyFactory();
            if (type.isInterface()) factory.setInterfaces(new Class<?>[] {type});
            else factory.setSuperclass(type);
            factory.setFilter(method -> method.getDeclaringClass() != Object.class && !method.getName().contains("$default$"));
            return factory.createClass();
        }
    };

    /** Defines methods by their `Class.method`, with spaces between them. The class `*` stands for all others. */
    static void define(String methods, View view) {
        for (String method : methods.split(" "))
            if (VIEWS.put(method, view) != null) throw new IllegalStateException(method + " is defined twice");
    }

    static boolean isDefined(String method) {
        return VIEWS.containsKey(method);
    }

    static RuntimeException missing(String what) {
        return new UnsupportedOperationException("the shim lacks " + what);
    }

    public static Object ofBroker(Node node, String accessor) throws Throwable {
        Call call = new Call(node, null, BrokerServer.class.getMethod(accessor), new Object[0]);
        return wrap(call, VIEWS.getOrDefault("BrokerServer." + accessor, part -> part.view(null)).get(call));
    }

    static Object of(Class<?> type, Node node, Object subject) {
        return proxy(type, (self, method, original, args) -> {
            if (method.getName().equals("toString")) return type.getSimpleName() + "(" + subject + ")";
            String name = type.getSimpleName() + "." + method.getName();
            View view = VIEWS.getOrDefault(name, VIEWS.get("*." + method.getName()));
            if (view == null) throw missing(name);
            Call call = new Call(node, subject, method, args);
            return wrap(call, view.get(call));
        });
    }

    static Object proxy(Class<?> type, MethodHandler handler) {
        var proxy = (javassist.util.proxy.Proxy) ObjenesisHelper.newInstance(PROXY_CLASSES.get(type));
        proxy.setHandler(handler);
        return proxy;
    }

    /** Calls an accessor whose type differs between releases. */
    static Object invoke(Object target, String accessor) throws ReflectiveOperationException {
        return target.getClass().getMethod(accessor).invoke(target);
    }

    private static Object wrap(Call call, Object value) {
        Class<?> type = call.method.getReturnType();
        if (type.isInstance(value)) return value;
        if (type == Optional.class) return Optional.ofNullable(value);
        if (type == scala.Option.class) return scala.Option.apply(value);
        return value instanceof List<?> list ? CollectionConverters.asScala(list).toList() : value;
    }
}
