package dev.leasehold.spring;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import org.springframework.asm.ConstantDynamic;
import org.springframework.asm.Handle;
import org.springframework.asm.Label;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.Opcodes;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;

/**
 * Follows the values in one method's bytecode, to learn where the arguments of its calls come from.
 *
 * <p>The <em>origin</em> of a value is {@link #THIS}, the name of a parameter or captured variable,
 * a <em>task</em>, or {@link #UNKNOWN}. A task is a lambda or a new object, and the origin of a
 * future or publisher contains the tasks it was made from. An origin is known only if it is the
 * same on every path.
 */
final class MethodFlow extends MethodVisitor {
  static final String THIS = "<this>";
  static final String UNKNOWN = "<unknown>";

  private static final String TASK = "<task ";
  private static final Pattern ASYNC_TYPE = Pattern.compile(".*(Future|Stage|Task|/Mono|/Flux);");

  /** The slots that the opcodes from {@code I2L} to {@code DCMPG} pop and push. */
  private static final String CONVERSION_POPS = "11122211122211142244";

  private static final String CONVERSION_PUSHES = "21211212212111111111";

  /**
   * A call, or a lambda or method reference that will make one.
   *
   * @param signature the name and the descriptor of the called method
   * @param arguments the origins, beginning with the receiver's; a lambda has only captured ones
   * @param task the origin of the lambda or method reference, or null for a direct call
   */
  record Call(
      int opcode, String owner, String signature, List<String> arguments, @Nullable String task) {
    /** Returns the owner and the name, as in {@code java/util/List.add}. */
    String method() {
      return owner + "." + signature.substring(0, signature.indexOf('('));
    }

    boolean hasReceiver() {
      return task == null && opcode != Opcodes.INVOKESTATIC && !isReturn();
    }

    /** Returning an object counts as a call that passes it on. */
    boolean isReturn() {
      return opcode == Opcodes.ARETURN;
    }
  }

  private record TryBlock(Label start, Label end, Label handler) {}

  /** The origins in the local variables and on the stack. A long or a double has two slots. */
  private record Frame(Map<Integer, String> locals, List<String> stack) {
    Frame copy() {
      return new Frame(new HashMap<>(locals), new ArrayList<>(stack));
    }

    String pop(int slots) {
      List<String> top = stack.subList(stack.size() - slots, stack.size());
      String origin = slots == 0 ? UNKNOWN : top.get(0);
      top.clear();
      return origin;
    }

    void push(int slots, String origin) {
      stack.addAll(Collections.nCopies(slots, origin));
    }

    List<String> popArguments(String descriptor, boolean hasReceiver) {
      List<String> origins = new ArrayList<>();
      Type[] types = Type.getArgumentTypes(descriptor);
      for (int i = types.length - 1; i >= 0; i--) {
        origins.add(0, pop(types[i].getSize()));
      }
      if (hasReceiver) {
        origins.add(0, pop(1));
      }
      return origins;
    }

    /** Forgets what differs on another path. Returns whether that changed this frame. */
    boolean merge(Frame other) {
      boolean isChanged = locals.entrySet().retainAll(other.locals.entrySet());
      for (int i = 0; i < stack.size(); i++) {
        if (!stack.get(i).equals(other.stack.get(i))) {
          isChanged |= !stack.set(i, UNKNOWN).equals(UNKNOWN);
        }
      }
      return isChanged;
    }
  }

  final int access;
  final String methodName;
  final String methodDescriptor;

  private final Set<String> beanTypes;
  private final List<Runnable> steps = new ArrayList<>();
  private final List<TryBlock> tryBlocks = new ArrayList<>();
  private final List<Label> handlers = new ArrayList<>();

  // The state of one run of `calls`.
  private final Map<Label, Frame> framesAtLabels = new HashMap<>();
  private final List<Call> calls = new ArrayList<>();
  private @Nullable Frame frame;
  private boolean isChanged;

  MethodFlow(int access, String name, String descriptor, Set<String> beanTypes) {
    super(SpringAsmInfo.ASM_VERSION);
    this.access = access;
    this.methodName = name;
    this.methodDescriptor = descriptor;
    this.beanTypes = beanTypes;
  }

  /** Returns the calls that the method makes if its receiver and arguments have these origins. */
  List<Call> calls(List<String> origins) {
    List<Type> types = new ArrayList<>(List.of(Type.getArgumentTypes(methodDescriptor)));
    if ((access & Opcodes.ACC_STATIC) == 0) {
      types.add(0, Type.getType(Object.class));
    }
    Map<Integer, String> locals = new HashMap<>();
    for (int i = 0, slot = 0; i < origins.size(); slot += types.get(i++).getSize()) {
      locals.put(slot, origins.get(i));
    }
    framesAtLabels.clear();
    do {
      isChanged = false;
      calls.clear();
      frame = new Frame(new HashMap<>(locals), new ArrayList<>());
      steps.forEach(Runnable::run);
    } while (isChanged);
    return List.copyOf(calls);
  }

  /** Records an instruction, which has an effect only if it is reachable. */
  private void step(Consumer<Frame> effect) {
    List<Label> catchers = List.copyOf(handlers);
    steps.add(
        () -> {
          Frame before = frame;
          if (before != null) {
            catchers.forEach(it -> jump(new Frame(before.locals, List.of(UNKNOWN)), it));
            effect.accept(before);
          }
        });
  }

  private void compute(int pops, int pushes) {
    step(
        it -> {
          it.pop(pops);
          it.push(pushes, UNKNOWN);
        });
  }

  private void jump(Frame from, Label target) {
    Frame known = framesAtLabels.putIfAbsent(target, from.copy());
    isChanged |= known == null || known.merge(from);
  }

  private void endPath() {
    steps.add(() -> frame = null);
  }

  @Override
  public void visitTryCatchBlock(Label start, Label end, Label handler, @Nullable String type) {
    tryBlocks.add(new TryBlock(start, end, handler));
  }

  @Override
  public void visitLabel(Label label) {
    tryBlocks.stream().filter(it -> it.end == label).forEach(it -> handlers.remove(it.handler));
    tryBlocks.stream().filter(it -> it.start == label).forEach(it -> handlers.add(it.handler));
    steps.add(
        () -> {
          if (frame != null) {
            jump(frame, label);
          }
          Frame merged = framesAtLabels.get(label);
          frame = merged == null ? null : merged.copy();
        });
  }

  @Override
  public void visitInsn(int opcode) {
    if (opcode >= Opcodes.DUP && opcode <= Opcodes.DUP2_X2) {
      int size = 1 + (opcode - Opcodes.DUP) / 3;
      int depth = size + (opcode - Opcodes.DUP) % 3;
      step(
          it -> {
            int top = it.stack.size();
            it.stack.addAll(top - depth, List.copyOf(it.stack.subList(top - size, top)));
          });
    } else if (opcode == Opcodes.SWAP) {
      step(it -> Collections.swap(it.stack, it.stack.size() - 1, it.stack.size() - 2));
    } else if (opcode == Opcodes.I2L) {
      step(it -> it.push(2, it.pop(1)));
    } else if (opcode == Opcodes.ARETURN) {
      step(it -> calls.add(new Call(opcode, "", "return()V", List.of(it.pop(1)), null)));
      endPath();
    } else if ((opcode >= Opcodes.IRETURN && opcode <= Opcodes.RETURN)
        || opcode == Opcodes.ATHROW) {
      compute(0, 0);
      endPath();
    } else if (opcode >= Opcodes.IADD && opcode <= Opcodes.DCMPG) {
      visitArithmetic(opcode);
    } else {
      visitOther(opcode);
    }
  }

  private void visitArithmetic(int opcode) {
    int size = 1 + opcode % 2; // the opcodes for long and double are odd
    if (opcode >= Opcodes.I2L) {
      int index = opcode - Opcodes.I2L;
      compute(CONVERSION_POPS.charAt(index) - '0', CONVERSION_PUSHES.charAt(index) - '0');
    } else if (opcode >= Opcodes.INEG && opcode <= Opcodes.DNEG) {
      compute(size, size);
    } else if (opcode >= Opcodes.ISHL && opcode <= Opcodes.LUSHR) {
      compute(size + 1, size);
    } else {
      compute(2 * size, size);
    }
  }

  private void visitOther(int opcode) {
    switch (opcode) {
      case Opcodes.NOP -> {}
      case Opcodes.LCONST_0, Opcodes.LCONST_1, Opcodes.DCONST_0, Opcodes.DCONST_1 -> compute(0, 2);
      case Opcodes.LALOAD, Opcodes.DALOAD -> compute(2, 2);
      case Opcodes.LASTORE, Opcodes.DASTORE -> compute(4, 0);
      case Opcodes.POP, Opcodes.MONITORENTER, Opcodes.MONITOREXIT -> compute(1, 0);
      case Opcodes.POP2 -> compute(2, 0);
      case Opcodes.ARRAYLENGTH -> compute(1, 1);
      default -> {
        if (opcode >= Opcodes.IASTORE) {
          compute(3, 0);
        } else {
          compute(opcode >= Opcodes.IALOAD ? 2 : 0, 1);
        }
      }
    }
  }

  @Override
  public void visitIntInsn(int opcode, int operand) {
    compute(opcode == Opcodes.NEWARRAY ? 1 : 0, 1);
  }

  @Override
  public void visitLdcInsn(Object value) {
    boolean isWide =
        value instanceof Long
            || value instanceof Double
            || (value instanceof ConstantDynamic constant && constant.getSize() == 2);
    compute(0, isWide ? 2 : 1);
  }

  @Override
  public void visitVarInsn(int opcode, int slot) {
    boolean isStore = opcode >= Opcodes.ISTORE;
    int type = opcode - (isStore ? Opcodes.ISTORE : Opcodes.ILOAD);
    int size = 1 + type % 2;
    if (isStore) {
      step(it -> it.locals.put(slot, it.pop(size)));
    } else {
      step(it -> it.push(size, it.locals.getOrDefault(slot, UNKNOWN)));
    }
  }

  @Override
  public void visitIincInsn(int slot, int increment) {
    step(it -> it.locals.remove(slot));
  }

  @Override
  public void visitTypeInsn(int opcode, String type) {
    if (opcode == Opcodes.NEW) {
      String task = newTask();
      step(it -> it.push(1, task));
    } else if (opcode != Opcodes.CHECKCAST) {
      compute(1, 1);
    }
  }

  private String newTask() {
    return TASK + methodName + " " + steps.size() + ">";
  }

  @Override
  public void visitMultiANewArrayInsn(String descriptor, int dimensions) {
    compute(dimensions, 1);
  }

  @Override
  public void visitFieldInsn(int opcode, String owner, String name, String descriptor) {
    Type type = Type.getType(descriptor);
    switch (opcode) {
      case Opcodes.GETSTATIC -> compute(0, type.getSize());
      case Opcodes.PUTSTATIC -> compute(type.getSize(), 0);
      case Opcodes.PUTFIELD -> compute(1 + type.getSize(), 0);
      default -> {
        compute(1, 0);
        step(it -> it.push(type.getSize(), originOfField(name, type)));
      }
    }
  }

  /** Compilers give an inner class fields for its outer instance and its captured variables. */
  private String originOfField(String name, Type type) {
    if (name.startsWith("this$")) {
      return beanTypes.contains(type.getInternalName()) ? THIS : UNKNOWN;
    }
    boolean isCaptured = name.startsWith("val$") || name.startsWith("$");
    return isCaptured ? name.substring(name.indexOf('$') + 1) : UNKNOWN;
  }

  @Override
  public void visitMethodInsn(
      int opcode, String owner, String name, String descriptor, boolean isInterface) {
    boolean isBoxing =
        owner.startsWith("java/lang/")
            && (name + descriptor).matches("valueOf\\([ZBCSIJ]\\).*|\\w+Value\\(\\)[ZCIJ]");
    step(
        it -> {
          List<String> arguments = it.popArguments(descriptor, opcode != Opcodes.INVOKESTATIC);
          calls.add(new Call(opcode, owner, name + descriptor, arguments, null));
          String origin = isBoxing ? arguments.get(0) : originOfResult(descriptor, arguments);
          it.push(Type.getReturnType(descriptor).getSize(), origin);
        });
  }

  private static String originOfResult(String descriptor, List<String> arguments) {
    String tasks = arguments.stream().filter(it -> it.contains(TASK)).collect(Collectors.joining());
    return tasks.isEmpty() || !ASYNC_TYPE.matcher(descriptor).matches() ? UNKNOWN : "+" + tasks;
  }

  @Override
  public void visitInvokeDynamicInsn(
      String name, String descriptor, Handle bootstrap, Object... constants) {
    String task = newTask();
    step(
        it -> {
          List<String> captured = it.popArguments(descriptor, false);
          if (bootstrap.getOwner().equals("java/lang/invoke/LambdaMetafactory")
              && constants[1] instanceof Handle body
              && body.getTag() != Opcodes.H_NEWINVOKESPECIAL) {
            boolean isStatic = body.getTag() == Opcodes.H_INVOKESTATIC;
            int opcode = isStatic ? Opcodes.INVOKESTATIC : Opcodes.INVOKEVIRTUAL;
            calls.add(
                new Call(opcode, body.getOwner(), body.getName() + body.getDesc(), captured, task));
          }
          it.push(Type.getReturnType(descriptor).getSize(), task);
        });
  }

  @Override
  public void visitJumpInsn(int opcode, Label target) {
    if (opcode == Opcodes.JSR) {
      throw new IllegalArgumentException("the class is older than Java 7");
    }
    boolean comparesTwo = opcode >= Opcodes.IF_ICMPEQ && opcode <= Opcodes.IF_ACMPNE;
    compute(opcode == Opcodes.GOTO ? 0 : comparesTwo ? 2 : 1, 0);
    step(it -> jump(it, target));
    if (opcode == Opcodes.GOTO) {
      endPath();
    }
  }

  @Override
  public void visitTableSwitchInsn(int min, int max, Label otherwise, Label... cases) {
    visitLookupSwitchInsn(otherwise, new int[0], cases);
  }

  @Override
  public void visitLookupSwitchInsn(Label otherwise, int[] keys, Label[] cases) {
    compute(1, 0);
    for (Label target : cases) {
      step(it -> jump(it, target));
    }
    visitJumpInsn(Opcodes.GOTO, otherwise);
  }
}
