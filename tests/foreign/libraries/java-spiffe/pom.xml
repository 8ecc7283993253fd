<?xml version="1.0" encoding="UTF-8"?>
<!-- `mvn compile` writes `classes` and a `classpath` file to the output directory. ../spiffe.rs runs the result. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>test.carrack</groupId>
  <artifactId>java-spiffe-probe</artifactId>
  <version>0</version>

  <properties>
    <java-spiffe.version>0.8.17</java-spiffe.version>
    <maven.compiler.release>17</maven.compiler.release>
    <output.directory>${project.basedir}/../../../../target/foreign/java-spiffe</output.directory>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
  </properties>

  <dependencies>
    <dependency>
      <groupId>io.spiffe</groupId>
      <artifactId>java-spiffe-provider</artifactId>
      <version>${java-spiffe.version}</version>
    </dependency>
    <dependency>
      <groupId>io.spiffe</groupId>
      <artifactId>grpc-netty-linux</artifactId>
      <version>${java-spiffe.version}</version>
      <scope>runtime</scope>
    </dependency>
  </dependencies>

  <build>
    <directory>${output.directory}</directory>
    <plugins>
      <plugin>
        <artifactId>maven-resources-plugin</artifactId>
        <version>3.3.1</version>
      </plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.13.0</version>
        <configuration>
          <compilerArgs>
            <arg>-Xlint:all</arg>
            <arg>-Werror</arg>
          </compilerArgs>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.8.1</version>
        <executions>
          <execution>
            <phase>compile</phase>
            <goals>
              <goal>build-classpath</goal>
            </goals>
            <configuration>
              <outputFile>${output.directory}/classpath</outputFile>
            </configuration>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
