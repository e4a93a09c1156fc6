package dev.leasehold.spring;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.springframework.asm.ClassReader;
import org.springframework.asm.ClassVisitor;
import org.springframework.asm.Handle;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.Opcodes;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;
import org.springframework.core.BridgeMethodResolver;
import org.springframework.util.ClassUtils;

/**
 * Finds calls of a method on {@code this}, which bypass the proxy and therefore the lock.
 *
 * <p>A caller is reported only if it handles no other value of its own class, so a call through an
 * injected reference to the bean itself is never mistaken for one.
 *
 * <p>It reads the bytecode of the bean's class for {@code LockedVerifier}. The <em>callee</em> is
 * the locked method, or a helper or lambda that leads to it. A {@code Body} scans one method that
 * may call it.
 *
 * <p>Such a call is correct if the caller holds the same lock, which no scanner can decide. So it
 * is a mistake only if a public method or a listener leads to it without taking any lock, and the
 * others get a warning. A generated subclass would lock self-calls, but not in objects from
 * {@code @Bean} methods, and it would run inside the transaction.
 */
final class SelfCalls extends ClassVisitor {
  /**
   * A method that makes such a call.
   *
   * @param lacksLock true if a client of the bean can reach it, and no lock is taken on the way
   */
  record Caller(String name, boolean lacksLock) {}

  /** The prefixes of the types through which a method may take one of our locks. */
  private static final List<String> LOCK_APIS =
      List.of(
          "dev/leasehold/",
          "java/util/concurrent/locks/Lock",
          "org/springframework/integration/support/locks/");

  /** The usual names of the methods with which an application wraps those types. */
  private static final Set<String> LOCK_METHODS =
      Set.of("lock", "tryLock", "acquire", "tryAcquire");

  /**
   * The prefixes of the types that run a function without taking a lock for it. The application's
   * own types may take one.
   */
  private static final List<String> LIBRARIES =
      List.of("java/", "org/springframework/", "reactor/");

  private final Class<?> beanClass;
  private final Class<?> scannedClass;
  private final String owner;
  private final Method callee;
  private final List<Caller> callers = new ArrayList<>();

  /** The helpers whose callers were searched, which ends the search in a recursion. */
  private final Set<Method> visited;

  private SelfCalls(Class<?> beanClass, Class<?> scannedClass, Method callee, Set<Method> visited) {
    super(SpringAsmInfo.ASM_VERSION);
    this.beanClass = beanClass;
    this.scannedClass = scannedClass;
    this.owner = Type.getInternalName(scannedClass);
    this.callee = callee;
    this.visited = visited;
  }

  /** Searches the class and its superclasses, except those whose bytecode is not available. */
  static List<Caller> of(Class<?> beanClass, Method callee) {
    return search(beanClass, callee, new HashSet<>());
  }

  private static List<Caller> search(Class<?> beanClass, Method callee, Set<Method> visited) {
    List<Caller> callers = new ArrayList<>();

    for (Class<?> type = beanClass;
        type != null && type.getClassLoader() != null;
        type = type.getSuperclass()) {
      // In another class, the same signature is another method.
      if (isPrivate(callee) && type != callee.getDeclaringClass()) {
        continue;
      }

      try (InputStream bytecode = type.getResourceAsStream(ClassUtils.getClassFileName(type))) {
        SelfCalls scanner = new SelfCalls(beanClass, type, callee, visited);
        new ClassReader(bytecode).accept(scanner, ClassReader.SKIP_DEBUG);
        callers.addAll(scanner.callers);
      } catch (IOException | IllegalArgumentException unreadable) {
        // Generated classes and native images have no class files.
      }
    }

    return callers;
  }

  @Override
  public @Nullable MethodVisitor visitMethod(
      int access,
      String name,
      String descriptor,
      @Nullable String signature,
      String @Nullable [] exceptions) {
    // A static method has no `this`, and a bridge method only forwards. A method whose signature
    // has the class itself may make the call on another instance.
    boolean isSkipped = (access & (Opcodes.ACC_BRIDGE | Opcodes.ACC_STATIC)) != 0;
    return isSkipped || mentions(descriptor, scannedClass) ? null : new Body(name, descriptor);
  }

  private static boolean mentions(String descriptor, Class<?> type) {
    return descriptor.contains(Type.getDescriptor(type));
  }

  private static boolean hasSignature(Method method, String name, String descriptor) {
    return method.getName().equals(name) && Type.getMethodDescriptor(method).equals(descriptor);
  }

  private static boolean isLibrary(String type) {
    return LIBRARIES.stream().anyMatch(type::startsWith);
  }

  private static boolean isPrivate(Method method) {
    return Modifier.isPrivate(method.getModifiers());
  }

  /** Returns whether a client of the bean can reach this method without any lock. */
  private boolean runsUnlocked(Method method) {
    Method implementation = ClassUtils.getMostSpecificMethod(method, beanClass);
    boolean isOverridden = !BridgeMethodResolver.findBridgedMethod(implementation).equals(method);
    if (isOverridden || LockedMethod.isAnnotated(method)) {
      return false;
    }

    if (Modifier.isPublic(method.getModifiers()) || isListener(method)) {
      return true;
    }
    return visited.add(method)
        && search(beanClass, method, visited).stream().anyMatch(Caller::lacksLock);
  }

  /** Covers {@code EventListener}, the annotations for Kafka, RabbitMQ and JMS, and a timer's. */
  private static boolean isListener(Method method) {
    return LockedMethod.annotations(method).stream()
        .map(annotation -> annotation.getType().getSimpleName())
        .anyMatch(name -> name.endsWith("Listener") || name.equals("Scheduled"));
  }

  private final class Body extends MethodVisitor {
    private final String callerName;
    private final String callerDescriptor;

    /** The descriptors of the values that it reads, creates, casts or gets from a call. */
    private final Set<String> valueTypes = new HashSet<>();

    /** The interface of a function that refers to the callee, until a call receives it. */
    private @Nullable Type pendingFunction;

    private boolean callsCallee;
    private boolean referencesCallee;
    private boolean passesCalleeToLibrary;
    private boolean mayTakeLock;

    Body(String callerName, String callerDescriptor) {
      super(SpringAsmInfo.ASM_VERSION);
      this.callerName = callerName;
      this.callerDescriptor = callerDescriptor;
    }

    @Override
    public void visitMethodInsn(
        int opcode, String type, String name, String descriptor, boolean isInterface) {
      boolean isCallee = hasSignature(callee, name, descriptor);
      valueTypes.add(Type.getReturnType(descriptor).getDescriptor());

      if (Arrays.asList(Type.getArgumentTypes(descriptor)).contains(pendingFunction)) {
        passesCalleeToLibrary |= isLibrary(type);
        pendingFunction = null;
      }

      if (type.equals(owner)) {
        callsCallee |= isCallee && (opcode == Opcodes.INVOKEVIRTUAL || isPrivate(callee));
      } else {
        // A call of the same method on another type may go through the bean's own proxy, injected
        // as one of its interfaces, and so take the lock.
        mayTakeLock |= isCallee || LOCK_APIS.stream().anyMatch(type::startsWith);
        mayTakeLock |= LOCK_METHODS.contains(name) && !isLibrary(type);
      }
    }

    @Override
    public void visitInvokeDynamicInsn(
        String name, String captures, Handle bootstrap, Object... arguments) {
      for (Object argument : arguments) {
        if (argument instanceof Handle target
            && mentions(captures, scannedClass)
            && hasSignature(callee, target.getName(), target.getDesc())) {
          referencesCallee = true;
          pendingFunction = Type.getReturnType(captures);
        }
      }
    }

    @Override
    public void visitFieldInsn(int opcode, String type, String name, String descriptor) {
      valueTypes.add(descriptor);
    }

    @Override
    public void visitTypeInsn(int opcode, String type) {
      valueTypes.add(Type.getObjectType(type).getDescriptor());
    }

    @Override
    public void visitEnd() {
      boolean hasOtherReceiver =
          valueTypes.stream()
              .anyMatch(
                  valueType -> mentions(valueType, scannedClass) || mentions(valueType, beanClass));
      if (hasOtherReceiver || !(callsCallee || referencesCallee)) {
        return;
      }

      boolean isCertain = (callsCallee || passesCalleeToLibrary) && !mayTakeLock;
      callers.add(new Caller(callerName, isCertain && isCallerUnlocked()));
    }

    private boolean isCallerUnlocked() {
      return Arrays.stream(scannedClass.getDeclaredMethods())
          .filter(method -> hasSignature(method, callerName, callerDescriptor))
          .anyMatch(SelfCalls.this::runsUnlocked);
    }
  }
}
