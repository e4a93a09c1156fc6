package dev.leasehold.spring;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.asm.ClassReader;
import org.springframework.asm.ClassVisitor;
import org.springframework.asm.Handle;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.Opcodes;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;
import org.springframework.util.ClassUtils;

/**
 * Finds calls of a method on {@code this}, which bypass the proxy and therefore the lock.
 *
 * <p>A caller is reported only if it handles no other value of its own class, so a call through an
 * injected reference to the bean itself is never mistaken for one.
 */
final class SelfCalls extends ClassVisitor {
  /** A method that makes such a call. */
  record Caller(String name, String descriptor) {
    boolean is(Method method) {
      return method.getName().equals(name) && Type.getMethodDescriptor(method).equals(descriptor);
    }

    /** Returns whether this is the method, or a lambda in it. */
    boolean isPartOf(Method method) {
      return is(method) || name.startsWith("lambda$" + method.getName() + "$");
    }
  }

  private final Method callee;
  private final String owner;
  private final List<Caller> callers;

  private SelfCalls(Class<?> type, Method callee, List<Caller> callers) {
    super(SpringAsmInfo.ASM_VERSION);
    this.owner = Type.getInternalName(type);
    this.callee = callee;
    this.callers = callers;
  }

  /** Searches the class and its superclasses, except those whose bytecode is not available. */
  static List<Caller> of(Class<?> beanClass, Method callee) {
    List<Caller> callers = new ArrayList<>();
    for (Class<?> type = beanClass;
        type != null && type.getClassLoader() != null;
        type = type.getSuperclass()) {
      try (InputStream bytecode = type.getResourceAsStream(ClassUtils.getClassFileName(type))) {
        new ClassReader(bytecode)
            .accept(new SelfCalls(type, callee, callers), ClassReader.SKIP_DEBUG);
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
    boolean skip = (access & (Opcodes.ACC_BRIDGE | Opcodes.ACC_STATIC)) != 0;
    return skip || mentionsOwner(descriptor) ? null : new Body(new Caller(name, descriptor));
  }

  private boolean mentionsOwner(String descriptor) {
    return descriptor.contains("L" + owner + ";");
  }

  private boolean isCallee(String type, String name, String descriptor) {
    return type.equals(owner) && new Caller(name, descriptor).is(callee);
  }

  private final class Body extends MethodVisitor {
    private final Caller caller;
    private boolean calls;
    private boolean hasOtherReceiver;

    Body(Caller caller) {
      super(SpringAsmInfo.ASM_VERSION);
      this.caller = caller;
    }

    @Override
    public void visitMethodInsn(
        int opcode, String type, String name, String descriptor, boolean isInterface) {
      calls |= opcode == Opcodes.INVOKEVIRTUAL && isCallee(type, name, descriptor);
      hasOtherReceiver |= mentionsOwner(Type.getReturnType(descriptor).getDescriptor());
    }

    @Override
    public void visitInvokeDynamicInsn(
        String name, String captures, Handle bootstrap, Object... arguments) {
      for (Object argument : arguments) {
        calls |=
            argument instanceof Handle target
                && mentionsOwner(captures)
                && new Caller(target.getName(), target.getDesc()).is(callee);
      }
    }

    @Override
    public void visitFieldInsn(int opcode, String type, String name, String descriptor) {
      hasOtherReceiver |= mentionsOwner(descriptor);
    }

    @Override
    public void visitTypeInsn(int opcode, String type) {
      hasOtherReceiver |= type.equals(owner) || mentionsOwner(type);
    }

    @Override
    public void visitEnd() {
      if (calls && !hasOtherReceiver) {
        callers.add(caller);
      }
    }
  }
}
