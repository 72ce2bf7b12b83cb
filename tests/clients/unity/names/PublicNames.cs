using System;
using System.Linq;
using System.Reflection;

/// <summary>Prints a line for each public type of the library: its name, then its public members.</summary>
static class PublicNames
{
    const BindingFlags Declared =
        BindingFlags.Public | BindingFlags.Instance | BindingFlags.Static | BindingFlags.DeclaredOnly;

    static void Main()
    {
        foreach (Type type in typeof(ConnServer.Client).Assembly.GetExportedTypes())
            Console.WriteLine(type.Name + " " + string.Join(" ", type.GetMembers(Declared).Select(NameInSource)));
    }

    /// <summary>Empty for what the compiler names: accessors, operators, indexers and default constructors.</summary>
    static string NameInSource(MemberInfo member)
    {
        if (member is ConstructorInfo constructor)
            return constructor.GetParameters().Length > 0 ? member.DeclaringType.Name : "";
        bool isInvented = (member as MethodInfo)?.IsSpecialName == true
            || (member as FieldInfo)?.IsSpecialName == true
            || (member as PropertyInfo)?.GetIndexParameters().Length > 0;
        return isInvented ? "" : member.Name;
    }
}
