package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.context.expression.BeanFactoryResolver;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.expression.Expression;
import org.springframework.expression.ParserContext;
import org.springframework.expression.common.CompositeStringExpression;
import org.springframework.expression.spel.SpelNode;
import org.springframework.expression.spel.ast.VariableReference;
import org.springframework.expression.spel.standard.SpelExpression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.expression.spel.support.StandardEvaluationContext;
import org.springframework.util.ObjectUtils;

/** The template of a lock name, such as {@code order:#{#id}}, bound to one method. */
final class LockName {
  private static final SpelExpressionParser PARSER = new SpelExpressionParser();
  private static final Set<String> BUILT_IN_VARIABLES = Set.of("this", "root");

  /** The agent accepts no larger set of locks. */
  private static final int MAX_NAMES = 10_000;

  private final String template;
  private final List<Expression> parts;
  private final Map<String, Integer> argumentIndexes;
  private final Consumer<String> mistakes;
  private final StandardEvaluationContext sharedContext = new StandardEvaluationContext();

  /**
   * Parses the template. Throws if it is malformed, or names a parameter that the method lacks.
   *
   * @param mistakes receives the reason why a call's locks would not exclude other calls
   */
  LockName(String template, Method method, BeanFactory beans, Consumer<String> mistakes) {
    this.template = template;
    this.mistakes = mistakes;
    Expression whole = PARSER.parseExpression(template, ParserContext.TEMPLATE_EXPRESSION);
    parts =
        whole instanceof CompositeStringExpression composite
            ? List.of(composite.getExpressions())
            : List.of(whole);
    argumentIndexes = argumentIndexes(method);
    sharedContext.setBeanResolver(new BeanFactoryResolver(beans));
    for (Expression part : parts) {
      if (part instanceof SpelExpression expression) {
        checkVariables(expression.getAST());
      } else {
        checkLiteral(part.getExpressionString());
      }
    }
  }

  /** Returns the name of one lock. A collection that has elements is reported as a mistake. */
  String evaluate(@Nullable Object bean, @Nullable Object[] arguments) {
    return join(bean, arguments, () -> reportOneLock("use `names` to lock each element"));
  }

  /** Returns a name such as {@code item:[]}, for a call in which {@link #evaluateEach} has none. */
  String evaluateEmpty(@Nullable Object bean, @Nullable Object[] arguments) {
    return join(bean, arguments, () -> {});
  }

  private String join(@Nullable Object bean, @Nullable Object[] arguments, Runnable onElements) {
    StandardEvaluationContext context = context(bean, arguments);
    StringBuilder name = new StringBuilder();

    for (Expression part : parts) {
      Object value = part.getValue(context);
      Collection<?> elements = elementsOf(value);
      if (elements != null && !elements.isEmpty()) {
        onElements.run();
      }

      // An array has no text of its own, so it is written like a list.
      if (elements != null && ObjectUtils.isArray(value)) {
        value = texts(value, describe(part));
      }
      name.append(text(value, describe(part)));
    }

    return name.toString();
  }

  /**
   * Returns a name for each element of a collection, or for each combination if there are several.
   */
  List<String> evaluateEach(@Nullable Object bean, @Nullable Object[] arguments) {
    StandardEvaluationContext context = context(bean, arguments);
    List<String> names = List.of("");

    for (Expression part : parts) {
      List<String> suffixes = texts(part.getValue(context), describe(part));
      checkCount((long) names.size() * suffixes.size());

      List<String> longer = new ArrayList<>();
      for (String prefix : names) {
        suffixes.forEach(suffix -> longer.add(prefix + suffix));
      }
      names = longer;
    }

    return names;
  }

  static void checkCount(long count) {
    if (count > MAX_NAMES) {
      throw new IllegalArgumentException(
          "a @Locked method can take at most %s locks, not %s: call it with smaller batches"
              .formatted(MAX_NAMES, count));
    }
  }

  private StandardEvaluationContext context(@Nullable Object bean, @Nullable Object[] arguments) {
    StandardEvaluationContext context = new StandardEvaluationContext(bean);
    sharedContext.applyDelegatesTo(context);
    argumentIndexes.forEach((name, index) -> context.setVariable(name, arguments[index]));
    return context;
  }

  /** Returns null for a single value. An array of bytes or characters is one. */
  private static @Nullable Collection<?> elementsOf(@Nullable Object value) {
    if (ObjectUtils.isArray(value) && !(value instanceof byte[] || value instanceof char[])) {
      return Arrays.asList(ObjectUtils.toObjectArray(value));
    }
    return value instanceof Collection<?> elements ? elements : null;
  }

  /** Flattens nested collections, which a projection such as {@code #orders.![itemIds]} yields. */
  private List<String> texts(@Nullable Object value, String origin) {
    Collection<?> elements = elementsOf(value);
    if (elements != null) {
      return elements.stream()
          .flatMap(element -> texts(element, "an element of " + origin).stream())
          .distinct()
          .toList();
    }

    if (hidesElements(value)) {
      reportOneLock("pass a collection, such as its keySet() or toList()");
    }

    return List.of(text(value, origin));
  }

  /** A path is a single value, and so is an iterable without elements, such as a JSON text node. */
  private static boolean hidesElements(@Nullable Object value) {
    if (value instanceof Map<?, ?> map) {
      return !map.isEmpty();
    }
    return value instanceof Iterable<?> iterable
        && !(value instanceof Path)
        && iterable.iterator().hasNext();
  }

  private void reportOneLock(String remedy) {
    mistakes.accept(
        ("\"%s\" names one lock for all elements, so calls that share an element do not exclude each"
                + " other: %s. If the elements together are one key, call its toString()")
            .formatted(template, remedy));
  }

  private static String describe(Expression part) {
    return "#{" + part.getExpressionString() + "}";
  }

  /**
   * Converts a value to part of a lock name. Rejects an object without a {@code toString} of its
   * own, since each instance would get a different lock and exclude nothing.
   */
  static String text(@Nullable Object value, String origin) {
    if (value == null) {
      throw new IllegalArgumentException(origin + " is null, so it cannot name a lock");
    }
    String text = value.toString();
    if (text.equals(value.getClass().getName() + "@" + Integer.toHexString(value.hashCode()))) {
      throw new IllegalArgumentException(
          "%s is a %s without a toString(), so it cannot name a lock: use its id"
              .formatted(origin, value.getClass().getTypeName()));
    }
    return text;
  }

  private static Map<String, Integer> argumentIndexes(Method method) {
    @Nullable String[] names = new DefaultParameterNameDiscoverer().getParameterNames(method);
    Map<String, Integer> indexes = new HashMap<>();
    for (int i = 0; i < method.getParameterCount(); i++) {
      indexes.putIfAbsent("p" + i, i);
      indexes.putIfAbsent("a" + i, i);
      String name = names == null || i >= names.length ? null : names[i];
      if (name != null) {
        indexes.put(name, i);
      }
    }
    return indexes;
  }

  private void checkVariables(SpelNode node) {
    if (node instanceof VariableReference) {
      String variable = node.toStringAST().substring(1);
      if (!argumentIndexes.containsKey(variable) && !BUILT_IN_VARIABLES.contains(variable)) {
        throw new IllegalArgumentException(
            "#%s is not a parameter of the method: check the spelling, and compile with -parameters or use #p0"
                .formatted(variable));
      }
    }

    for (int i = 0; i < node.getChildCount(); i++) {
      checkVariables(node.getChild(i));
    }
  }

  /** Catches the syntax of {@code @Cacheable} keys, which here would be one lock for all calls. */
  private void checkLiteral(String literal) {
    for (String variable : argumentIndexes.keySet()) {
      if (literal.contains("#" + variable)) {
        throw new IllegalArgumentException(
            "#%1$s is outside of an expression: write #{#%1$s}".formatted(variable));
      }
    }
  }
}
