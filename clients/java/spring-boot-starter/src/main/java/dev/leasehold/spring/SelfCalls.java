package dev.leasehold.spring;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Method;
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
 * the locked method, and a {@code Body} scans one method that may call it.
 *
 * <p>Such a call is correct if the caller holds the same lock, which no scanner can decide. So only
 * a direct call from a public method that takes no lock is a mistake, and the others get a warning.
 * A generated subclass would lock self-calls, but not in objects from {@code @Bean} methods, and it
 * would run inside the transaction.
 */
final class SelfCalls extends ClassVisitor {
  /**
   * A method that makes such a call.
   *
   * @param lacksLock true if any client of the bean can call it, and it takes no lock itself
   */
  record Caller(String name, boolean lacksLock) {}

  /** The prefixes of the types through which a method may take one of our locks. */
  private static final List<String> LOCK_APIS =
      List.of(
          "dev/leasehold/",
          "java/util/concurrent/locks/Lock",
          "org/springframework/integration/support/locks/");

  private final Class<?> beanClass;
  private final Class<?> scannedClass;
  private final String owner;
  private final Method callee;
  private final List<Caller> callers = new ArrayList<>();

  private SelfCalls(Class<?> beanClass, Class<?> scannedClass, Method callee) {
    super(SpringAsmInfo.ASM_VERSION);
    this.beanClass = beanClass;
    this.scannedClass = scannedClass;
    this.owner = Type.getInternalName(scannedClass);
    this.callee = callee;
  }

  /** Searches the class and its superclasses, except those whose bytecode is not available. */
  static List<Caller> of(Class<?> beanClass, Method callee) {
    List<Caller> callers = new ArrayList<>();

    for (Class<?> type = beanClass;
        type != null && type.getClassLoader() != null;
        type = type.getSuperclass()) {
      try (InputStream bytecode = type.getResourceAsStream(ClassUtils.getClassFileName(type))) {
        SelfCalls scanner = new SelfCalls(beanClass, type, callee);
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

  private final class Body extends MethodVisitor {
    private final String callerName;
    private final String callerDescriptor;

    /** The descriptors of the values that it reads, creates, casts or gets from a call. */
    private final Set<String> valueTypes = new HashSet<>();

    private boolean callsCallee;
    private boolean referencesCallee;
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

      if (type.equals(owner)) {
        callsCallee |= isCallee && opcode == Opcodes.INVOKEVIRTUAL;
      } else {
        // A call of the same method on another type may go through the bean's own proxy, injected
        // as one of its interfaces, and so take the lock.
        mayTakeLock |= isCallee || LOCK_APIS.stream().anyMatch(type::startsWith);
      }
    }

    @Override
    public void visitInvokeDynamicInsn(
        String name, String captures, Handle bootstrap, Object... arguments) {
      for (Object argument : arguments) {
        if (argument instanceof Handle target && mentions(captures, scannedClass)) {
          referencesCallee |= hasSignature(callee, target.getName(), target.getDesc());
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

      // A method reference is never certain, since the code that gets it may take the lock.
      callers.add(new Caller(callerName, callsCallee && !mayTakeLock && isUnlockedEntryPoint()));
    }

    /** Returns true if the caller is public, is not overridden, and has no annotation. */
    private boolean isUnlockedEntryPoint() {
      return Arrays.stream(beanClass.getMethods())
          .filter(method -> hasSignature(method, callerName, callerDescriptor))
          .map(BridgeMethodResolver::findBridgedMethod)
          .anyMatch(
              method ->
                  method.getDeclaringClass() == scannedClass && !LockedMethod.isAnnotated(method));
    }
  }
}
