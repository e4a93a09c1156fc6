package bank;

import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration;
import org.springframework.boot.autoconfigure.security.servlet.SecurityAutoConfiguration;
import org.springframework.boot.autoconfigure.web.servlet.WebMvcAutoConfiguration;

/** The application of the fencing guide. A test of the sale compares its code with the guide. */
@SpringBootApplication(
    exclude = {
      HibernateJpaAutoConfiguration.class,
      SecurityAutoConfiguration.class,
      WebMvcAutoConfiguration.class
    })
class Bank {}
