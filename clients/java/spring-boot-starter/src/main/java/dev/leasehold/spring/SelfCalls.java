package dev.leasehold.spring;

import static dev.leasehold.spring.MethodFlow.THIS;
import static dev.leasehold.spring.MethodFlow.UNKNOWN;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.springframework.asm.ClassReader;
import org.springframework.asm.ClassVisitor;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.Opcodes;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;
import org.springframework.core.BridgeMethodResolver;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Finds the calls that a bean makes on {@code this}, which bypass the proxy and therefore the lock.
 * It searches the class, its supertypes, and their lambdas and inner classes.
 */
final class SelfCalls {
  /**
   * One such call. Methods are named by their signature: the name and the descriptor.
   *
   * @param caller the method whose source code contains the call
   * @param arguments their {@linkplain MethodFlow origins}; the caller's parameters are p0, p1, …
   * @param timing that of the lambdas and local classes around the call
   */
  record SelfCall(
      String caller, String callee, boolean isSuper, List<String> arguments, Timing timing) {
    String callerName() {
      return caller.substring(0, caller.indexOf('('));
    }
  }

  /** Matches the signature of a method whose lock can last until its result completes. */
  private static final Pattern COVERS_RESULT =
      Pattern.compile(".*\\)L.*/(CompletableFuture|CompletionStage|Mono|Flux|Publisher|Object);");

  private final Map<String, Class<?>> beanTypes = new LinkedHashMap<>();
  private final Map<String, ClassFile> classes = new LinkedHashMap<>();
  private final List<SelfCall> found = new ArrayList<>();

  /** By class name. An outer class is searched before the local classes that it creates. */
  private final Map<String, Timing> localClasses = new HashMap<>();

  private SelfCalls() {}

  static List<SelfCall> of(Class<?> beanClass) {
    SelfCalls search = new SelfCalls();
    for (Class<?> type = beanClass;
        type != null && type.getClassLoader() != null;
        type = type.getSuperclass()) {
      search.beanTypes.put(Type.getInternalName(type), type);
    }
    for (Class<?> type : ClassUtils.getAllInterfacesForClassAsSet(beanClass)) {
      search.addInterface(type, beanClass);
    }
    search.beanTypes.forEach((name, type) -> search.read(type, name, null));
    search.classes.values().forEach(search::searchClass);
    return search.found;
  }

  /** Returns the signatures by which a method can be called, including those of its bridges. */
  static Set<String> signatures(Class<?> beanClass, Method method) {
    Set<String> signatures = new HashSet<>(Set.of(signature(method)));
    ReflectionUtils.doWithMethods(
        beanClass,
        bridge -> signatures.add(signature(bridge)),
        it ->
            it.isBridge()
                && signature(BridgeMethodResolver.findBridgedMethod(it)).equals(signature(method)));
    return signatures;
  }

  private static String signature(Method method) {
    return method.getName() + Type.getMethodDescriptor(method);
  }

  /** Skips libraries, whose default methods, such as {@code andThen}, are rarely called. */
  private void addInterface(Class<?> type, Class<?> beanClass) {
    if (type.getClassLoader() != null
        && Objects.equals(
            type.getProtectionDomain().getCodeSource(),
            beanClass.getProtectionDomain().getCodeSource())) {
      beanTypes.put(Type.getInternalName(type), type);
      for (Class<?> parent : type.getInterfaces()) {
        addInterface(parent, beanClass);
      }
    }
  }

  private void read(Class<?> neighbour, String name, @Nullable ClassFile outer) {
    if (classes.containsKey(name)) {
      return;
    }
    ClassFile file = new ClassFile(name, outer);
    try (InputStream bytecode = neighbour.getResourceAsStream("/" + name + ".class")) {
      new ClassReader(bytecode).accept(file, ClassReader.SKIP_DEBUG | ClassReader.SKIP_FRAMES);
    } catch (IOException | IllegalArgumentException unreadable) {
      return; // generated classes and native images have no class files
    }
    classes.put(name, file);
    file.innerClasses.forEach(inner -> read(neighbour, inner, file));
  }

  private void searchClass(ClassFile file) {
    boolean isBean = beanTypes.containsKey(file.name);
    for (MethodFlow method : file.methods.values()) {
      if ((method.access & (Opcodes.ACC_BRIDGE | Opcodes.ACC_STATIC)) != 0 || isLambda(method)) {
        continue;
      }
      String caller = method.methodName + method.methodDescriptor;
      List<String> origins = new ArrayList<>();
      if (isBean) {
        origins.add(THIS);
        for (int i = 0; i < Type.getArgumentTypes(method.methodDescriptor).length; i++) {
          origins.add("p" + i);
        }
      } else {
        caller = Objects.requireNonNullElse(file.enclosingMethod, file.simpleName() + "." + caller);
      }
      Timing timing = localClasses.getOrDefault(file.name, Timing.DURING);
      boolean mayWait = !isBean || mayWait(method, new HashSet<>());
      search(new Caller(caller, mayWait), method, origins, timing, Set.of(method));
    }
  }

  private record Caller(String signature, boolean mayWait) {
    Timing timingOf(String task, List<MethodFlow.Call> calls) {
      return Timing.of(task, calls, COVERS_RESULT.matcher(signature).matches(), mayWait);
    }
  }

  /** Returns whether the method, or code of the bean that it calls, waits for another thread. */
  private boolean mayWait(MethodFlow method, Set<MethodFlow> seen) {
    if (!seen.add(method)) {
      return false;
    }
    for (MethodFlow.Call call : method.calls(List.of())) {
      ClassFile file = classes.get(call.owner());
      MethodFlow target = file == null ? null : file.methods.get(call.signature());
      if (Timing.mayWait(call) || (target != null && mayWait(target, seen))) {
        return true;
      }
    }
    return false;
  }

  private void search(
      Caller caller, MethodFlow method, List<String> origins, Timing outer, Set<MethodFlow> path) {
    List<MethodFlow.Call> calls = method.calls(origins);
    for (MethodFlow.Call call : calls) {
      if (call.isReturn()) {
        continue;
      }
      String task = call.task();
      Timing timing = task == null ? outer : outer.orLater(caller.timingOf(task, calls));
      ClassFile file = classes.get(call.owner());
      MethodFlow target = file == null ? null : file.methods.get(call.signature());
      List<String> arguments = call.arguments();
      boolean isStatic = call.opcode() == Opcodes.INVOKESTATIC;
      if (file != null && file.enclosingMethod != null && call.method().endsWith(".<init>")) {
        Timing ofObject = timing.orLater(caller.timingOf(arguments.get(0), calls));
        localClasses.merge(file.name, ofObject, Timing::orLater);
      } else if (target != null && (isLambda(target) || (isStatic && arguments.contains(THIS)))) {
        // A Kotlin continuation only resumes its function, which is searched by itself.
        boolean isResumption = origins.isEmpty() && target.methodName.endsWith("$suspendImpl");
        Set<MethodFlow> longer = new HashSet<>(path);
        if (!isResumption && longer.add(target)) {
          search(caller, target, arguments, timing, longer);
        }
      } else if (!isStatic && !arguments.isEmpty() && arguments.get(0).equals(THIS)) {
        boolean isSuper = call.opcode() == Opcodes.INVOKESPECIAL;
        List<String> passed = new ArrayList<>(arguments.subList(1, arguments.size()));
        String descriptor = call.signature().substring(call.signature().indexOf('('));
        while (passed.size() < Type.getArgumentTypes(descriptor).length) {
          passed.add(UNKNOWN); // a method reference gets them later
        }
        found.add(new SelfCall(caller.signature(), call.signature(), isSuper, passed, timing));
      }
    }
  }

  private static boolean isLambda(MethodFlow method) {
    return method.methodName.startsWith("lambda$");
  }

  private final class ClassFile extends ClassVisitor {
    final String name;
    final Map<String, MethodFlow> methods = new LinkedHashMap<>();
    final List<String> innerClasses = new ArrayList<>();

    /** The bean's method that contains this local or anonymous class. */
    @Nullable String enclosingMethod;

    ClassFile(String name, @Nullable ClassFile outer) {
      super(SpringAsmInfo.ASM_VERSION);
      this.name = name;
      this.enclosingMethod = outer == null ? null : outer.enclosingMethod;
    }

    String simpleName() {
      return name.substring(name.lastIndexOf('/') + 1);
    }

    @Override
    public void visitOuterClass(
        String owner, @Nullable String method, @Nullable String descriptor) {
      if (method != null && beanTypes.containsKey(owner)) {
        enclosingMethod = method + descriptor;
      }
    }

    @Override
    public void visitInnerClass(
        String inner, @Nullable String outer, @Nullable String simpleName, int access) {
      if (inner.startsWith(name + "$")) {
        innerClasses.add(inner);
      }
    }

    @Override
    public MethodVisitor visitMethod(
        int access,
        String method,
        String descriptor,
        @Nullable String signature,
        String @Nullable [] exceptions) {
      MethodFlow flow = new MethodFlow(access, method, descriptor, beanTypes.keySet());
      methods.put(method + descriptor, flow);
      return flow;
    }
  }
}
