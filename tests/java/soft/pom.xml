<?xml version="1.0" encoding="UTF-8"?>
<!-- The releases that only the soft limit supports. setup.sh copies them to java/clients. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>weir</groupId>
  <artifactId>clients</artifactId>
  <version>1</version>
  <build><plugins><plugin>
    <artifactId>maven-dependency-plugin</artifactId>
    <version>2.8</version>
    <configuration>
      <outputDirectory>clients</outputDirectory>
      <artifactItems>
        <artifactItem><groupId>org.apache.kafka</groupId><artifactId>kafka-clients</artifactId><version>2.8.2</version></artifactItem>
        <artifactItem><groupId>org.apache.kafka</groupId><artifactId>kafka-clients</artifactId><version>3.1.2</version></artifactItem>
      </artifactItems>
    </configuration>
  </plugin></plugins></build>
</project>
