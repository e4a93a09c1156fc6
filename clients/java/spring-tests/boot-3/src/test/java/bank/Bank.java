package bank;

import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration;

/** The application of the fencing guide. A test of the sale compares its code with the guide. */
@SpringBootApplication(exclude = HibernateJpaAutoConfiguration.class)
class Bank {}
