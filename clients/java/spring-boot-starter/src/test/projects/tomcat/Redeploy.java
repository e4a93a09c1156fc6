import java.io.File;
import org.apache.catalina.Context;
import org.apache.catalina.core.StandardHost;
import org.apache.catalina.startup.Tomcat;

/** Deploys the application three times, and then asks Tomcat for leaks. */
class Redeploy {
  public static void main(String[] args) throws Exception {
    System.setProperty("leasehold.url", "sqlite:locks.db");
    Tomcat tomcat = new Tomcat();
    tomcat.setBaseDir("target/tomcat");
    tomcat.setAddDefaultWebXmlToWebapp(false);
    StandardHost host = (StandardHost) tomcat.getHost();
    tomcat.start();
    for (int i = 0; i < 3; i++) {
      deployAndUndeploy(tomcat);
    }
    System.out.printf(
        "leaked class loaders: %d, agents: %d%n",
        host.findReloadedContextMemoryLeaks().length, ProcessHandle.current().children().count());
    System.exit(0);
  }

  private static void deployAndUndeploy(Tomcat tomcat) {
    Context shop = tomcat.addWebapp("/shop", new File("target/shop-1").getAbsolutePath());
    tomcat.getHost().removeChild(shop);
  }
}
