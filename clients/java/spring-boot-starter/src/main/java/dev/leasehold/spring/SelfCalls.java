package dev.leasehold.spring;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.lang.classfile.ClassFile;
import java.lang.classfile.ClassModel;
import java.lang.classfile.CodeElement;
import java.lang.classfile.MethodModel;
import java.lang.classfile.Opcode;
import java.lang.classfile.instruction.FieldInstruction;
import java.lang.classfile.instruction.InvokeDynamicInstruction;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.classfile.instruction.NewObjectInstruction;
import java.lang.classfile.instruction.NewReferenceArrayInstruction;
import java.lang.classfile.instruction.TypeCheckInstruction;
import java.lang.constant.ClassDesc;
import java.lang.constant.ConstantDesc;
import java.lang.constant.DirectMethodHandleDesc;
import java.lang.constant.MethodTypeDesc;
import java.lang.invoke.MethodType;
import java.lang.reflect.AccessFlag;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;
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
final class SelfCalls {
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
  private final Findings findings;

  /** The helpers whose callers were searched, which ends the search in a recursion. */
  private final Set<Method> visited = new HashSet<>();

  private SelfCalls(Class<?> beanClass, Findings findings) {
    this.beanClass = beanClass;
    this.findings = findings;
  }

  /** Searches the class and its superclasses, and warns about each one that it cannot read. */
  static List<Caller> of(Class<?> beanClass, Method callee, Findings findings) {
    return isForwarder(beanClass) ? List.of() : new SelfCalls(beanClass, findings).search(callee);
  }

  /** A proxy, a lambda and a mock have no class file, but none of them calls itself. */
  private static boolean isForwarder(Class<?> type) {
    return Proxy.isProxyClass(type)
        || ClassUtils.isLambdaClass(type)
        || type.getName().contains("$MockitoMock$");
  }

  private List<Caller> search(Method callee) {
    List<Caller> callers = new ArrayList<>();

    for (Class<?> type = beanClass;
        type != null && type.getClassLoader() != null;
        type = type.getSuperclass()) {
      // In another class, the same signature is another method.
      if (isPrivate(callee) && type != callee.getDeclaringClass()) {
        continue;
      }

      try {
        callers.addAll(searchIn(type, callee));
      } catch (IOException | IllegalArgumentException e) {
        // A correct application may have such a class, as in a native image, so this never fails.
        findings.advise(
            ("the bytecode of %s is unreadable (%s), so its calls of @Locked methods on `this` go"
                    + " unreported: add CurrentLock.assertHeld() to those methods")
                .formatted(type.getName(), e.getMessage()));
      }
    }

    return callers;
  }

  private List<Caller> searchIn(Class<?> type, Method callee) throws IOException {
    List<Caller> callers = new ArrayList<>();

    for (MethodModel method : parse(type).methods()) {
      // A static method has no `this`, and a bridge method only forwards. A method whose signature
      // has the class itself may make the call on another instance.
      if (method.flags().has(AccessFlag.STATIC)
          || method.flags().has(AccessFlag.BRIDGE)
          || mentions(method.methodType().stringValue(), type)) {
        continue;
      }

      Body body = new Body(type, callee);
      method.code().ifPresent(code -> code.forEach(body::scan));

      if (body.hasSelfCall()) {
        boolean lacksLock = body.takesNoLockForCall() && runsUnlocked(type, method);
        callers.add(new Caller(method.methodName().stringValue(), lacksLock));
      }
    }

    return callers;
  }

  private static ClassModel parse(Class<?> type) throws IOException {
    try (InputStream file = type.getResourceAsStream(ClassUtils.getClassFileName(type))) {
      if (file == null) {
        throw new FileNotFoundException("it has no class file");
      }
      return ClassFile.of().parse(file.readAllBytes());
    }
  }

  private static boolean mentions(String descriptor, Class<?> type) {
    return descriptor.contains(type.descriptorString());
  }

  private static boolean hasSignature(Method method, String name, String descriptor) {
    return method.getName().equals(name)
        && MethodType.methodType(method.getReturnType(), method.getParameterTypes())
            .descriptorString()
            .equals(descriptor);
  }

  private static boolean isLibrary(String type) {
    return LIBRARIES.stream().anyMatch(type::startsWith);
  }

  private static boolean isPrivate(Method method) {
    return Modifier.isPrivate(method.getModifiers());
  }

  private boolean runsUnlocked(Class<?> type, MethodModel caller) {
    String name = caller.methodName().stringValue();
    String descriptor = caller.methodType().stringValue();

    return Arrays.stream(type.getDeclaredMethods())
        .filter(method -> hasSignature(method, name, descriptor))
        .anyMatch(this::runsUnlocked);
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
    return visited.add(method) && search(method).stream().anyMatch(Caller::lacksLock);
  }

  /** Covers {@code EventListener}, the annotations for Kafka, RabbitMQ and JMS, and a timer's. */
  private static boolean isListener(Method method) {
    return LockedMethod.annotations(method).stream()
        .map(annotation -> annotation.getType().getSimpleName())
        .anyMatch(name -> name.endsWith("Listener") || name.equals("Scheduled"));
  }

  private final class Body {
    private final Class<?> scannedClass;
    private final Method callee;

    /** The types of the values that the method reads, creates, casts or gets from a call. */
    private final Set<ClassDesc> valueTypes = new HashSet<>();

    /** The interface of a function that refers to the callee, until a call receives it. */
    private @Nullable ClassDesc pendingFunction;

    private boolean callsCallee;
    private boolean referencesCallee;
    private boolean passesCalleeToLibrary;
    private boolean mayTakeLock;

    Body(Class<?> scannedClass, Method callee) {
      this.scannedClass = scannedClass;
      this.callee = callee;
    }

    void scan(CodeElement element) {
      switch (element) {
        case InvokeInstruction call -> scanCall(call);
        case InvokeDynamicInstruction function -> scanFunction(function);
        case FieldInstruction field -> valueTypes.add(field.typeSymbol());
        case NewObjectInstruction object -> valueTypes.add(object.className().asSymbol());
        case NewReferenceArrayInstruction array -> valueTypes.add(array.componentType().asSymbol());
        case TypeCheckInstruction cast -> valueTypes.add(cast.type().asSymbol());
        default -> {}
      }
    }

    private void scanCall(InvokeInstruction call) {
      String type = call.owner().asInternalName();
      String name = call.name().stringValue();
      MethodTypeDesc signature = call.typeSymbol();
      boolean isCallee = hasSignature(callee, name, signature.descriptorString());
      valueTypes.add(signature.returnType());

      if (pendingFunction != null && signature.parameterList().contains(pendingFunction)) {
        passesCalleeToLibrary |= isLibrary(type);
        pendingFunction = null;
      }

      if (call.owner().asSymbol().descriptorString().equals(scannedClass.descriptorString())) {
        callsCallee |= isCallee && (call.opcode() == Opcode.INVOKEVIRTUAL || isPrivate(callee));
      } else {
        // A call of the same method on another type may go through the bean's own proxy, injected
        // as one of its interfaces, and so take the lock.
        mayTakeLock |= isCallee || LOCK_APIS.stream().anyMatch(type::startsWith);
        mayTakeLock |= LOCK_METHODS.contains(name) && !isLibrary(type);
      }
    }

    /** The parameters of a lambda's or method reference's factory are the values it captures. */
    private void scanFunction(InvokeDynamicInstruction function) {
      MethodTypeDesc factory = function.typeSymbol();
      if (!mentions(factory.descriptorString(), scannedClass)) {
        return;
      }

      for (ConstantDesc argument : function.bootstrapArgs()) {
        if (argument instanceof DirectMethodHandleDesc target
            && hasSignature(callee, target.methodName(), target.lookupDescriptor())) {
          referencesCallee = true;
          pendingFunction = factory.returnType();
        }
      }
    }

    boolean hasSelfCall() {
      boolean hasOtherReceiver =
          valueTypes.stream()
              .map(ClassDesc::descriptorString)
              .anyMatch(type -> mentions(type, scannedClass) || mentions(type, beanClass));

      return (callsCallee || referencesCallee) && !hasOtherReceiver;
    }

    /** Returns false if the method may take a lock, or hands the call to code that may. */
    boolean takesNoLockForCall() {
      return (callsCallee || passesCalleeToLibrary) && !mayTakeLock;
    }
  }
}
