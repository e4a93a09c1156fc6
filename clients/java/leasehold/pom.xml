<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>dev.leasehold</groupId>
    <artifactId>leasehold-parent</artifactId>
    <version>0.13.0</version>
  </parent>

  <artifactId>leasehold</artifactId>
  <name>Leasehold</name>
  <description>The Java client of Leasehold, with the binaries for all platforms</description>

  <dependencies>
    <dependency>
      <groupId>dev.leasehold</groupId>
      <artifactId>leasehold-core</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>dev.leasehold</groupId>
      <artifactId>leasehold-binary-linux-x86_64</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>dev.leasehold</groupId>
      <artifactId>leasehold-binary-linux-aarch64</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>dev.leasehold</groupId>
      <artifactId>leasehold-binary-macos-x86_64</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>dev.leasehold</groupId>
      <artifactId>leasehold-binary-macos-aarch64</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>dev.leasehold</groupId>
      <artifactId>leasehold-binary-windows-x86_64</artifactId>
      <version>${project.version}</version>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <configuration>
          <archive>
            <manifestEntries>
              <Automatic-Module-Name>dev.leasehold.all</Automatic-Module-Name>
            </manifestEntries>
          </archive>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
