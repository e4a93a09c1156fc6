package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.springframework.test.web.servlet.request.MockMvcRequestBuilders.get;
import static org.springframework.test.web.servlet.result.MockMvcResultMatchers.status;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.spring.Locked;
import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.BeanUtils;
import org.springframework.http.ProblemDetail;
import org.springframework.test.web.servlet.MockMvc;
import org.springframework.test.web.servlet.setup.MockMvcBuilders;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.bind.annotation.RestControllerAdvice;

/** Runs the migration guide's exception handler for a busy lock. */
class BusyHandlerTest {
  private static final Path GUIDE = Path.of("../../../../docs/guides/migrating.md");

  private static final String IMPORTS =
      """
      import dev.leasehold.*;
      import org.springframework.core.*;
      import org.springframework.core.annotation.*;
      import org.springframework.http.*;
      import org.springframework.web.bind.annotation.*;
      """;

  @RestControllerAdvice
  static class ApiErrors {
    @ExceptionHandler(Exception.class)
    ProblemDetail unexpected() {
      return ProblemDetail.forStatus(500);
    }
  }

  @RestController
  static class Coupons {
    @GetMapping("/")
    @Locked(name = "coupon", timeout = "0s")
    public void issue() {}
  }

  @Test
  void aBusyLockGives409BesideACatchAllHandler(@TempDir Path directory) throws Exception {
    compileHandler(directory);
    URL[] classPath = {directory.toUri().toURL()};

    try (URLClassLoader loader = new URLClassLoader(classPath, getClass().getClassLoader());
        App app = App.start(Coupons.class);
        Hold other = App.OTHER_HOST.acquire("coupon")) {
      app.bean(Leasehold.class).ping(Duration.ofMinutes(1));
      Object handler = BeanUtils.instantiateClass(loader.loadClass("BusyLocks"));
      MockMvc server =
          MockMvcBuilders.standaloneSetup(app.bean(Coupons.class))
              .setControllerAdvice(new ApiErrors(), handler)
              .build();

      server.perform(get("/")).andExpect(status().isConflict());
    }
  }

  private static void compileHandler(Path directory) throws IOException {
    String snippet =
        Stream.of(Files.readString(GUIDE).split("```(java)?"))
            .filter(block -> block.contains("class BusyLocks"))
            .findFirst()
            .orElseThrow();
    Path source = Files.writeString(directory.resolve("BusyLocks.java"), IMPORTS + snippet);

    int status =
        ToolProvider.getSystemJavaCompiler().run(null, null, null, "-proc:none", source.toString());

    assertThat(status).isZero();
  }
}
